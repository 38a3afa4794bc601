"""``python -m jepsen``: run a subcommand."""

import re
import signal
import sys
from collections.abc import Callable
from typing import NoReturn

from kvstore.cli import signals
from kvstore.cli.main import asks_for_help, collect_rarely
from kvstore.system import WINDOWS, inherited, needs_posix
from kvstore.system.console import prepare_streams
from kvstore.system.process_title import hide_passwords
from kvstore.text.spelling import did_you_mean, meant

_USAGE = """Usage:

  python -m jepsen chaos [options]   inject faults into real processes (also: kvstore chaos)
  python -m jepsen power [options]   cut the power of real members (needs root and loop devices)
  python -m jepsen sim [options]     simulate clusters under faults, one for each seed
  python -m jepsen check PATH        check the history of an earlier run again
"""


def _help_or_refusal(words: list[str]) -> int:
    if words[0] == "chaos" and asks_for_help(words):
        from jepsen.cli.arguments import parser

        parser().print_help()
        return 0
    sys.stderr.write(needs_posix(f"python -m jepsen {words[0]}") + "\n")
    return 2


def main() -> int:
    words = sys.argv[1:]
    names = re.findall(r"-m jepsen (\w+)", _USAGE)
    if WINDOWS and words and words[0] in names:
        return _help_or_refusal(words)
    if words[:1] == ["chaos"]:
        from jepsen.cli.chaos import main as chaos

        return chaos(words[1:])
    if words[:1] == ["power"]:
        from jepsen.power.cli import main as power

        return power(words[1:])
    if words[:1] == ["sim"]:
        from jepsen.simulator.cli import main as sim

        return sim(words[1:])
    if words[:1] == ["check"]:
        from jepsen.cli.check import main as check

        return check(words[1:])
    wants_help = words[:1] in (["help"], ["-h"], ["--help"])
    if words and not wants_help:
        hint = did_you_mean(meant(words[0], names))
        sys.stderr.write(f"jepsen: unknown command {words[0]!r}{hint}\n")
    sys.stderr.write(_USAGE)
    return 0 if wants_help else 2


def run(command: Callable[[], int]) -> NoReturn:
    """Run a command as the whole process. A signal lets it clean up before the process ends."""

    def until_interrupted() -> int:
        try:
            inherited.reset_signals()
            return command()
        except KeyboardInterrupt:
            sys.stderr.write("\ninterrupted\n")
            return 128 + signal.SIGINT

    hide_passwords()
    collect_rarely()
    prepare_streams()
    sys.exit(signals.run_command(until_interrupted, cleanup_s=None))  # unmounting can be slow


if __name__ == "__main__":
    run(main)
