"""Masks secrets in a command line, for the log and /debug/vars."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

SECRET_FLAGS: Final = frozenset({"discovery-password", "discovery-user", "join-user"})
MASK: Final = "********"


def shown_arguments(arguments: Sequence[str]) -> list[str]:
    shown: list[str] = []
    secret = False
    for argument in arguments:
        name, equals, _ = argument.partition("=")
        hides = name.startswith("-") and name.lstrip("-") in SECRET_FLAGS
        shown.append(MASK if secret else f"{name}={MASK}" if hides and equals else argument)
        secret = hides and not equals
    return shown
