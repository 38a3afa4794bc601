"""Flags that make elections quick and snapshots frequent, for any server that has etcd's flags."""

import re
from collections.abc import Sequence
from typing import Final

from kvstore.cluster.processes.environment import child_environment

_GROUPS: Final[tuple[dict[str, object], ...]] = (
    {"heartbeat-interval": 50, "election-timeout": 500},
    {"snapshot-count": 100},
    # Keep enough log for a restarted member to catch up: a snapshot would hide crash damage.
    {"snapshot-catchup-entries": 1500},
    {"compaction-batch-limit": 100},
    {"watch-progress-notify-interval": "500ms"},
    # If enabled, this would refuse membership changes for five seconds after each fault.
    {"strict-reconfig-check": "false"},
)
"""Groups of interdependent flags. A whole group is skipped if the user sets any flag in it."""
_AT_REST: Final[tuple[dict[str, object], ...]] = (
    _GROUPS[0],
    # So few entries that a member needs a snapshot as soon as the leader stops waiting for it.
    {"snapshot-catchup-entries": 10},
    *_GROUPS[3:],
    {"bcrypt-cost": 4},
)
"""The groups for the clusters of episodes."""
_SNAPSHOT_COUNTS: Final = (50, 50, 600)
"""The setting for each cluster of episodes. The last replays a longer log at a start."""
_PREFIXES: Final = ("", "experimental-")


def flags(help_text: str, given: Sequence[str], *, at_rest: bool = False) -> tuple[str, ...]:
    """Return the tuning flags that the server supports and that the user has not set."""
    supported = set(re.findall(r"--([\w-]+)", help_text))
    chosen: list[str] = []
    for group in _AT_REST if at_rest else _GROUPS:
        if all(setting(name, given) is None for name in group):
            for name, value in group.items():
                chosen += [f"--{p}{name}={value}" for p in _PREFIXES if p + name in supported][:1]
    return tuple(chosen)


def snapshot_flags(given: Sequence[str]) -> list[tuple[str, ...]]:
    """Return the flag on snapshots for each cluster of episodes, unless the user has set it."""
    is_set = setting("snapshot-count", given) is not None
    return [() if is_set else (f"--snapshot-count={count}",) for count in _SNAPSHOT_COUNTS]


def is_off(name: str, given: Sequence[str]) -> bool:
    """Return whether a boolean setting of the members is set to false, in any of Go's spellings."""
    return (setting(name, given) or "").lower() in ("false", "f", "0")


def setting(name: str, given: Sequence[str]) -> str | None:
    """Return the value that flags or the environment give to a setting of the members."""
    spellings = [prefix + name for prefix in _PREFIXES]
    variables = ["ETCD_" + spelling.upper().replace("-", "_") for spelling in spellings]
    found = next(filter(None, map(child_environment().get, variables)), None)
    for word, following in zip(given, [*given[1:], ""], strict=False):
        flag, equals, value = word.partition("=")
        if flag.startswith("-") and flag.lstrip("-") in spellings:
            found = value if equals else following
    return found
