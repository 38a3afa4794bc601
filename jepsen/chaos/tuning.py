"""Flags that make elections quick and snapshots frequent, for any server that has etcd's flags."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Final

_GROUPS: Final[tuple[dict[str, object], ...]] = (
    {"heartbeat-interval": 50, "election-timeout": 500},
    {"snapshot-count": 100},
    # A restarted member must catch up from the log: a snapshot would repair what a kill has broken.
    {"snapshot-catchup-entries": 1500},
    {"compaction-batch-limit": 100},
    {"watch-progress-notify-interval": "500ms"},
    # The check refuses a change for five seconds after each fault.
    {"strict-reconfig-check": "false"},
)
"""The values of a group depend on each other, so a group is left out if the user sets one."""
_PREFIXES: Final = ("", "experimental-")


def flags(help_text: str, given: Sequence[str]) -> tuple[str, ...]:
    """Return the flags that the server's help lists, except those that the user has set."""
    known = set(re.findall(r"--([\w-]+)", help_text))
    chosen: list[str] = []
    for group in _GROUPS:
        if all(setting(name, given) is None for name in group):
            for name, value in group.items():
                chosen += [f"--{p}{name}={value}" for p in _PREFIXES if p + name in known][:1]
    return tuple(chosen)


def setting(name: str, given: Sequence[str]) -> str | None:
    """Return the value that flags or the environment give to a setting of the members."""
    spellings = [prefix + name for prefix in _PREFIXES]
    variables = ["ETCD_" + spelling.upper().replace("-", "_") for spelling in spellings]
    found = next(filter(None, map(os.environ.get, variables)), None)
    for word, following in zip(given, [*given[1:], ""], strict=False):
        flag, equals, value = word.partition("=")
        if flag.startswith("-") and flag.lstrip("-") in spellings:
            found = value if equals else following
    return found
