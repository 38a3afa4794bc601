"""The variables and placeholders that tell a user's program where its cluster is.

``kvstore chaos -- COMMAND`` and ``kvstore local -- COMMAND`` give the same ones, so one command
line works with both.
"""

import os
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kvstore.cluster.processes import etcdctl, placeholders
from kvstore.cluster.processes.environment import child_environment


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
    return etcdctl.wrap(words, child_environment(given, under_test=True))
