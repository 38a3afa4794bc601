"""The variables and placeholders that tell a user's program where its cluster is.

``kvstore chaos -- COMMAND`` and ``kvstore local -- COMMAND`` give the same ones, so one command
line works with both.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kvstore.testing.launch import placeholders
from kvstore.testing.launch.environment import child_environment

_HAS_ENDPOINTS_FLAG: Final = re.compile(r"\betcdctl\b.*--endpoints")
_SEPARATOR: Final = re.compile(r"[;&|]+|(?<!\\)\n")


class Addresses(NamedTuple):
    """A cluster's client addresses as ``host:port``, and the "cacert", "cert" and "key" files."""

    endpoints: Sequence[str]
    scheme: str
    tls_files: Mapping[str, str]

    @property
    def urls(self) -> list[str]:
        return [f"{self.scheme}://{endpoint}" for endpoint in self.endpoints]

    @property
    def variables(self) -> dict[str, str]:
        """The addresses and files as etcdctl's environment variables."""
        listed = self.urls if self.scheme == "https" else self.endpoints
        files = {name: os.path.abspath(path) for name, path in self.tls_files.items() if path}
        values = {"endpoints": ",".join(listed), **files}
        return {f"ETCDCTL_{name.upper()}": value for name, value in values.items()}


def connect(
    command: Sequence[str], addresses: Addresses, more: Mapping[str, str], copy: int = 1
) -> tuple[list[str], dict[str, str]]:
    """Return a command with its placeholders filled in, and its environment plus `more`."""
    values = {
        "endpoints": ",".join(addresses.endpoints),
        "urls": ",".join(addresses.urls),
        "copy": str(copy),
    }
    words = [placeholders.fill(word, values) for word in command]
    given = addresses.variables | {"KVSTORE_COPY": values["copy"], **more}
    environment = child_environment(given, under_test=True)
    if _HAS_ENDPOINTS_FLAG.search(" ".join(words)):
        del environment["ETCDCTL_ENDPOINTS"]  # etcdctl refuses the flag and variable together
    return words, environment


def warning_for(command: Sequence[str]) -> str:
    """Return a warning if `connect` leaves a part of a script without any address, or ""."""
    text = " ".join(command)
    is_script = os.path.basename(command[0]) != "etcdctl"
    parts = [part for part in _SEPARATOR.split(text) if part.strip()]
    has_others = any("--endpoints" not in part for part in parts)
    uses_variable = "ETCDCTL_ENDPOINTS" in text
    if not (is_script and _HAS_ENDPOINTS_FLAG.search(text) and (has_others or uses_variable)):
        return ""
    return (
        "Warning: this command does not get ETCDCTL_ENDPOINTS, because etcdctl refuses it beside"
        " --endpoints. Give {endpoints} to each of its clients. One without an address uses"
        " 127.0.0.1:2379, which may be another cluster"
    )
