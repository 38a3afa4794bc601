"""All kinds of faults by name, and the default mixes."""

from collections.abc import Iterable
from difflib import get_close_matches
from types import ModuleType
from typing import Final

from kvstore.nemesis.faults import (
    aimed,
    basic,
    clocks,
    controllers,
    damage,
    disks,
    lagging,
    leaders,
    links,
    maintenance,
    members,
    processes,
    program,
    recovery,
    snapshots,
)
from kvstore.nemesis.kind import Kind, Mix


def _defined_in(*modules: ModuleType) -> dict[str, Kind]:
    values = (value for module in modules for value in vars(module).values())
    return {value.name: value for value in values if isinstance(value, Kind)}


SIMULATED: Final = _defined_in(basic, recovery, program)
"""The faults that also run in `simulate`. Reordering them changes which faults a seed draws."""
_ON_ETCD: Final = SIMULATED | _defined_in(
    processes,
    links,
    clocks,
    disks,
    damage,
    members,
    maintenance,
    snapshots,
    aimed,
    lagging,
    leaders,
)
ONLY_KUBERNETES: Final = tuple(name for name in controllers.KINDS if name not in _ON_ETCD)
FAULTS: Final = _ON_ETCD | {name: controllers.KINDS[name] for name in ONLY_KUBERNETES}
"""Every fault that ``kvstore chaos --faults`` accepts."""
FOR_CONTROLLERS: Final = FAULTS | controllers.KINDS
"""`FAULTS` with ``--kubernetes``, where some of them hit the requests to kube-apiserver."""
METHODS: Final = {name: kind.method for name, kind in _ON_ETCD.items() if kind.method}
"""The faults of ``kvstore fault``, which reads the signatures of these methods of `Cluster`."""


def defaults(mix: Mix) -> tuple[str, ...]:
    """Return the names of the faults on etcd that are in any of the mixes."""
    return tuple(name for name, kind in _ON_ETCD.items() if kind.mixes & mix)


SERVER_MIX: Final = defaults(Mix.SERVER)
"""It has no faults on calls, whose proxy would stand between the workloads and the HTTP/2 server
that they test."""
PROGRAM_MIX: Final = defaults(Mix.PROGRAM)
IN_FRONT: Final = tuple(kind.name for kind in controllers.IN_FRONT)
"""The faults between a program and kube-apiserver."""
KUBERNETES_MIX: Final = (
    *(name for name, kind in controllers.KINDS.items() if kind.mixes & Mix.KUBERNETES),
    "kill-leader",
    "pause",
    "slow",
    "restart-apiserver",
)
"""The default mix with ``--kubernetes``: the faults that affect a client of kube-apiserver."""


def known(names: Iterable[str]) -> list[str]:
    """Return the simulated faults in a list or comma-separated text. Raises ValueError."""
    listed = names.replace(",", " ").split() if isinstance(names, str) else list(names)
    listed = [name.replace("_", "-") for name in listed]
    for name in listed:
        if name not in SIMULATED:
            hint = " or ".join(get_close_matches(name, SIMULATED)) or ", ".join(SIMULATED)
            raise ValueError(f"there is no fault {name!r}; try {hint}")
    return listed
