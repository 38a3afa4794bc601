"""Changes what ``ps``, ``pgrep`` and ``pidof`` show of this process. Every user can read that."""

import os
import sys

from kvstore.system.command_line import shown_arguments

_MASK = "*"
"""The command line cannot grow, and no password is shorter."""


def hide_passwords(*operands: str, name: str = "") -> None:
    """Mask the values of secret flags. `sys.argv` stays as it is.

    Without `operands`, call this before the command has any effect: it may restart the process.

    Args:
        operands: further arguments to mask.
        name: replaces the interpreter, and becomes the short name. It must not be longer than
            "python". The script's path stays, so that a search for it still finds the process.
    """
    program, *given = sys.orig_argv
    words = [_MASK if word in operands else word for word in shown_arguments(given, _MASK)]
    if words == given and not name:
        return
    # Imported late, because it is seldom needed.
    from setproctitle import getproctitle, getthreadtitle, setproctitle, setthreadtitle

    may_restart = not operands and "SPT_NOENV" not in os.environ
    os.environ.setdefault("SPT_NOENV", "1")  # or setproctitle would erase /proc/PID/environ
    if sys.platform == "linux" and may_restart and words != given and not getproctitle():
        # setproctitle finds the command line through the first variable, and `env -i` leaves none.
        os.execv(sys.executable, sys.orig_argv)
    short_name = name or getthreadtitle()
    title = " ".join([name or program, *words])
    setproctitle(title.encode(errors="replace").decode())  # it refuses paths that are not UTF-8
    setthreadtitle(short_name)
