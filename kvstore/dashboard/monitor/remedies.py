"""Words the remedies that need a quorum, and withholds them while there is none."""

from __future__ import annotations

from typing import Final

from kvstore.dashboard.monitor.state import Problem

REPLACE: Final = (
    "move its data directory and any --wal-dir aside, and start it with --join and --join-replace"
)
LOOK_AGAIN: Final = "kvstore status"


def with_quorum(quorum: bool, kind: str, cause: str, remedy: str, command: str) -> Problem:
    """Return a problem whose remedy or command works only in a cluster that serves."""
    if quorum:
        return Problem(kind, f"{cause} {remedy}", command)
    return Problem(kind, f"{cause} Regain the quorum first.", LOOK_AGAIN)
