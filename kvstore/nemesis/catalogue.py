"""All kinds of faults by name."""

from collections.abc import Iterable
from dataclasses import replace
from difflib import get_close_matches
from typing import Final

from kvstore.cluster.cluster import Cluster
from kvstore.nemesis import cluster_kinds, program_kinds, recovery_kinds
from kvstore.nemesis.kind import Kind, Mix

KINDS: Final = {
    kind.name: kind
    for module in (cluster_kinds, recovery_kinds, program_kinds)
    for kind in vars(module).values()
    if isinstance(kind, Kind)
}
"""In definition order. Reordering the kinds changes which faults a seed draws."""
OFFERED: Final = KINDS | {
    "lag": replace(KINDS["kill"], name="lag", method=Cluster.lag, as_root=True)
}
"""`KINDS`, and the faults that are injected only by hand."""
CATALOGUE: Final = {name: kind.method for name, kind in OFFERED.items() if kind.method}
"""`Cluster`'s fault methods by name. ``kvstore fault`` and the reference read their signatures."""


def defaults(mix: Mix) -> tuple[str, ...]:
    """Return the names of the kinds that are in any of the mixes."""
    return tuple(name for name, kind in KINDS.items() if kind.mixes & mix)


def known(names: Iterable[str]) -> list[str]:
    """Validate and return fault names, from a list or comma-separated text. Raises ValueError."""
    listed = names.replace(",", " ").split() if isinstance(names, str) else list(names)
    listed = [name.replace("_", "-") for name in listed]
    for name in listed:
        if name not in KINDS:
            hint = " or ".join(get_close_matches(name, KINDS)) or ", ".join(KINDS)
            raise ValueError(f"there is no fault {name!r}; try {hint}")
    return listed
