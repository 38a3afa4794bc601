"""The versions that this server reports: the etcd release it announces, and its own.

Clients switch features by the announced version: a plain ``x.y.z`` (KUB-27, OTH-20), never with a
suffix. It stands for the supported API. `own_version` is the version of this code.
"""

from typing import Final

VERSION: Final = "3.6.14"
"""The etcd release announced by Status and ``/version``: the first with all our rules for logins
and permissions, which changed in every release from 3.6.9 on. The cluster version is separate, and
follows from the cluster level (`formats.LEVELS`)."""
STORAGE_VERSION: Final = "3.6.0"
"""The storage version announced: `VERSION` with patch 0."""
ETCDCTL_VERSION: Final = "3.5.30"
"""The release of etcdctl whose output the commands have. Scripts choose columns by it."""

_OWN_VERSION: Final = "0.13.0.dev0"
"""As in pyproject.toml. Asking `importlib.metadata` would slow down every member's start."""

_ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64", "i686": "386"}


def own_version() -> str:
    """Return the version of this code."""
    return _OWN_VERSION


def versions(cluster_version: str) -> dict[str, str]:
    """Return the content of ``/version`` (HTP-06), in etcd's order.

    `cluster_version` is "" until the leader has set it.
    """
    return {
        "etcdserver": VERSION,
        "etcdcluster": cluster_version or "not_decided",
        "storage": STORAGE_VERSION,
    }


def tool_version_lines(tool: str, version: str) -> str:
    """Return the output of ``etcdctl version`` or ``etcdutl version``."""
    api = version.rpartition(".")[0]
    return f"{tool} version: {version}\nAPI version: {api}\n"


def version_lines() -> str:
    """Return the output of ``--version``. As in etcd, the first line is ``etcd Version: x.y.z``."""
    import platform

    machine = platform.machine()
    architecture = _ARCHITECTURES.get(machine, machine)
    return (
        f"etcd Version: {VERSION}\n"
        f"kvstore Version: {own_version()}\n"
        f"Python Version: {platform.python_version()}\n"
        f"Python OS/Arch: {platform.system().lower()}/{architecture}\n"
    )
