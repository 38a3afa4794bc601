"""Asks the user for confirmation on the terminal."""

import os
import select
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvstore.cli.local.errors import LocalError

_POLL_S: Final = 0.1

Confirm = Callable[[str], bool]


def has_terminal() -> bool:
    """Return whether somebody can see a question and answer it."""
    if not (sys.stdin and sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    with suppress(OSError):  # it is not the controlling terminal, so it has no jobs
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()  # a background job must not read
    return True


def confirm(question: str, is_cancelled: Callable[[], bool] = lambda: False) -> bool:
    sys.stderr.write(f"{question} [y/N] ")
    sys.stderr.flush()
    while not select.select([sys.stdin], [], [], _POLL_S)[0]:
        if is_cancelled():
            return False
    return sys.stdin.readline().strip().lower() in ("y", "yes")


def require_consent(what: str, ask: Confirm | None) -> None:
    """Raise LocalError unless the user agrees to `what`. `ask` is None without a terminal."""
    if ask is None:
        raise LocalError(f"{what}. kvstore cannot ask without a terminal. To agree, add --yes")
    if not ask(f"Careful: {what}. Go on?"):
        raise LocalError("not confirmed, so nothing has changed")
