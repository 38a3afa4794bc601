"""Masks secrets in a command line, for the log, /debug/vars and ``ps``."""

import re
from collections.abc import Sequence
from typing import Final

SECRET_FLAGS: Final = frozenset(
    {
        *("discovery-password", "discovery-user", "join-user"),
        *(
            "auth-jwt-token",
            "new-user-password",
            "password",
            "user",
            "users",
        ),  # of the other commands
    }
)
MASK: Final = "********"

_SECRET: Final = re.compile(rf"""(?:^|[\s='"])--?(?:{"|".join(sorted(SECRET_FLAGS))})(?:[=\s]|$)""")
"""A flag and its separator. One argument may hold several flags, as that of ``--flags`` does."""


def shown_arguments(arguments: Sequence[str], mask: str = MASK) -> list[str]:
    """Replace the rest of each argument that has a secret flag, or else the next argument."""
    shown: list[str] = []
    mask_next = False
    for argument in arguments:
        flag = _SECRET.search(argument)
        has_value = flag is not None and flag.end() < len(argument)
        if mask_next and argument:
            shown.append(mask)
        else:
            shown.append(argument[: flag.end()] + mask if flag and has_value else argument)
        mask_next = flag is not None and not has_value and not argument.endswith("=")
    return shown
