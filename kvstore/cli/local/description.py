"""A running cluster as it describes itself, and the forms in which scripts get that."""

import json
import os
import shlex
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from kvstore.cli.local.errors import LocalError
from kvstore.cluster.processes.environment import conflicting
from kvstore.cluster.processes.no_proxy import exemptions
from kvstore.cluster.processes.program import Addresses

DIRECTORY_VARIABLE: Final = "KVSTORE_LOCAL_DIR"
"""Names the cluster for ``kvstore fault``, and for ``--env`` and ``--json``."""
LOGIN_VARIABLES: Final = ("ETCDCTL_USER", "ETCDCTL_PASSWORD")
"""The user's own values stay, because the cluster knows at most root's password."""
_EXPORTED_LOGIN: Final = "KVSTORE_LOCAL_USER"
"""Repeats an ``ETCDCTL_USER`` that we have set, so that the next cluster may replace it."""


def own_login() -> set[str]:
    """Return the login variables that the user has set."""
    is_ours = os.environ.get("ETCDCTL_USER") == os.environ.get(_EXPORTED_LOGIN)
    return (os.environ.keys() & LOGIN_VARIABLES) - ({"ETCDCTL_USER"} if is_ours else set())


class Phase(StrEnum):
    STARTING = "starting"
    RUNNING = "running"
    STOPPING = "stopping"


@dataclass(frozen=True, slots=True)
class Description:
    """All that another process needs to know to use or stop a cluster. Paths are absolute.

    Attributes:
        pid: the supervisor's process.
        tls_files: "cacert", "cert" and "key" of the user root; empty without TLS.
        kubernetes: the variables for Kubernetes' clients; empty without Kubernetes.
        options: the options that decide what the cluster can do, by their names.
        failures: a message for each member that is down, with the cause.
        started_in: the folder in which the user started it; "" if that is unknown.
        login: root's NAME:PASSWORD, if the cluster has it from ``--users``.
    """

    phase: Phase
    pid: int
    data_dir: str
    endpoints: list[str]
    tls_files: dict[str, str]
    kubernetes: dict[str, str]
    dashboard: str | None
    options: dict[str, Any]
    failures: str
    started_in: str = ""
    login: str = ""

    def encode(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def decode(cls, text: str | bytes) -> Description:
        try:
            return cls(**json.loads(text))
        except TypeError, ValueError:
            raise LocalError("the cluster runs another version of kvstore") from None

    def found_in(self, directory: Path) -> Description:
        """Return the description with the paths of today, if the directory has been moved."""
        with suppress(OSError):
            if directory.samefile(self.data_dir):
                return self
        old = Path(os.path.abspath(self.data_dir))
        new = directory.absolute()

        def moved(value: str) -> str:
            path = Path(os.path.normpath(value))
            return str(new / path.relative_to(old)) if path.is_relative_to(old) else value

        return replace(
            self,
            data_dir=str(new),
            tls_files={name: moved(path) for name, path in self.tls_files.items()},
            kubernetes={name: moved(value) for name, value in self.kubernetes.items()},
        )

    @property
    def ports(self) -> list[int]:
        return [int(endpoint.rpartition(":")[2]) for endpoint in self.endpoints]

    @property
    def addresses(self) -> Addresses:
        return Addresses(self.endpoints, "https" if self.tls_files else "http", self.tls_files)

    @property
    def variables(self) -> dict[str, str]:
        """The variables that point clients and ``kvstore fault`` to the cluster."""
        return self.client_variables | self.kubernetes | {DIRECTORY_VARIABLE: self.data_dir}

    @property
    def client_variables(self) -> dict[str, str]:
        names = ("ETCDCTL_USER", _EXPORTED_LOGIN) if self.login and not own_login() else ()
        return self.addresses.variables | dict.fromkeys(names, self.login)

    def as_shell(self) -> str:
        """Return the lines of ``--env``, for the shell that has started this process."""
        exported = self.variables | exemptions(os.environ)
        stale = (conflicting(exported) & os.environ.keys()) - {*exported, *own_login()}
        lines = [f"unset {name}\n" for name in sorted(stale)]
        lines += [f"export {name}={shlex.quote(value)}\n" for name, value in exported.items()]
        return "".join(lines)

    def as_json(self) -> str:
        """Return the object of ``--json``. Its keys are offered for good."""
        offered = {
            "endpoints": self.endpoints,
            "urls": self.addresses.urls,
            **{name: self.tls_files.get(name) for name in ("cacert", "cert", "key")},
            "kubeconfig": self.kubernetes.get("KUBECONFIG"),
            "dashboard": self.dashboard,
            "data_dir": self.data_dir,
            "pid": self.pid,
        }
        return json.dumps(offered, indent=2) + "\n"
