"""Tools that test a program under faults: real clusters, pytest fixtures and `simulate`.

`plugin` offers the real members of `kvstore.cluster` as pytest fixtures. `chaos` runs a command
beside them, and `simulation` runs a function beside simulated members. Both draw their faults from
`kvstore.nemesis`, and leave a recording, which `checks` judges and `report` shows.

Names are imported on first use, because every pytest run in the environment loads this package.
"""

import sys
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from kvstore.system import needs_posix

_EXPORTS = {
    "kvstore.cluster.cluster": ("Cluster",),
    "kvstore.cluster.credentials.security": ("User",),
    "kvstore.cluster.faults.injection": ("FaultMissed", "FaultUnavailable", "Injection"),
    "kvstore.cluster.kubernetes.control_plane": ("ControlPlane",),
    "kvstore.cluster.processes.launch": ("Member", "MemberEnded", "NotInTime", "wait_until"),
    "kvstore.cluster.proxies.links.proxy": ("CLIENTS", "Link", "Links"),
    "kvstore.testing.simulation.api": ("Simulation",),
    "kvstore.testing.simulation.search": ("simulate",),
}

if TYPE_CHECKING:
    from kvstore.cluster.cluster import Cluster
    from kvstore.cluster.credentials.security import User
    from kvstore.cluster.faults.injection import FaultMissed, FaultUnavailable, Injection
    from kvstore.cluster.kubernetes.control_plane import ControlPlane
    from kvstore.cluster.processes.launch import Member, MemberEnded, NotInTime, wait_until
    from kvstore.cluster.proxies.links.proxy import CLIENTS, Link, Links
    from kvstore.testing.simulation.api import Simulation
    from kvstore.testing.simulation.search import simulate
else:

    def __getattr__(name: str) -> object:
        for module, names in _EXPORTS.items():
            if name in names:
                if ".simulation." in module and (why := needs_posix(name)):
                    raise ImportError(why)
                try:
                    return getattr(import_module(module), name)
                except ImportError, AttributeError:
                    _require_our_raft()
                    raise
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def _require_our_raft() -> None:
        path = getattr(sys.modules.get("raft"), "__file__", None)
        if path and Path(path).parent != Path(__file__).parents[2] / "raft":
            raise ImportError(f"{path} hides kvstore's package raft: rename your module") from None

    def __dir__() -> list[str]:
        return [*globals(), *__all__]


__all__ = [
    "CLIENTS",
    "Cluster",
    "ControlPlane",
    "FaultMissed",
    "FaultUnavailable",
    "Injection",
    "Link",
    "Links",
    "Member",
    "MemberEnded",
    "NotInTime",
    "Simulation",
    "User",
    "simulate",
    "wait_until",
]
