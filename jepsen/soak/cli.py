"""``python -m jepsen soak --minutes N`` (``make soak MINUTES=N``): look for bugs for a while.

Alternates between chaos on clusters of three and five, simulated seeds and, where possible, power
cuts. Stops at the first round that finds something.
"""

import argparse
import contextlib
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from jepsen.soak.rounds import Ended, Round, RoundResult, rounds, run_round
from kvstore.cli.parser import Parser
from kvstore.nemesis.catalogue import SERVER_MIX
from kvstore.nemesis.faults import power_disk
from kvstore.text import quantities

CHAOS_S: Final = 90.0
FAILURES: Final = (Ended.INVALID, Ended.BROKEN)
UNITS: Final = {"chaos": "runs", "sim": "seeds", "power": "cuts"}


def parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="python -m jepsen soak",
        description="Run chaos, simulation and power cuts in turn until time is up. Exit code:"
        " 0 nothing found, 1 a promise was broken (the command that repeats it is printed), 3 no"
        " round was judged valid, so nothing is known.",
    )
    parser.add_argument(
        "--minutes", type=quantities.minutes, default=30, help="minutes to run (default: 30)"
    )
    parser.add_argument("--seed", type=int, help="first seed (default: the current time)")
    parser.add_argument(
        "--chaos-seconds",
        type=quantities.seconds,
        default=CHAOS_S,
        help="seconds of faults in a chaos run",
    )
    parser.add_argument("--out", type=Path, help="directory for reports and the summary")
    return parser


def main(arguments: Sequence[str]) -> int:
    options = parser().parse_args(arguments)
    seed = options.seed if options.seed is not None else int(time.time())
    directory = options.out or Path(tempfile.mkdtemp(prefix="soak-"))
    try:
        directory.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=directory).close()  # an existing directory may be read-only
        if any(path.is_dir() or path.name == "summary.txt" for path in directory.iterdir()):
            # Rounds overwrite and delete files, so use a new subdirectory.
            directory = Path(tempfile.mkdtemp(prefix="soak-", dir=directory))
    except OSError as error:
        sys.stderr.write(f"--out: {error}\n")
        return 2
    why = power_disk.missing()
    if why:
        say(f"left out: power cuts ({why})")
    say(f"seed {seed}, in {directory}")
    plan = rounds(seed, tuple(SERVER_MIX), directory, options.chaos_seconds, power=not why)
    return soak(plan, time.monotonic() + 60 * options.minutes, directory, say)


def say(line: str) -> None:
    print(line, flush=True)


def soak(plan: Iterable[Round], until: float, directory: Path, say: Callable[[str], None]) -> int:
    """Run rounds until `until` (monotonic time) or until one finds something. Returns the exit
    code.

    Rewrites ``<directory>/summary.txt`` after each round.
    """
    done: list[RoundResult] = []
    with contextlib.suppress(KeyboardInterrupt):
        for round_ in plan:
            if time.monotonic() >= until:
                break
            done.append(run_round(round_))
            say(line(done[-1]))
            (directory / "summary.txt").write_text(summary(done))
            if done[-1].ended in FAILURES:
                break
    say("\n" + totals(done))
    failed = [result for result in done if result.ended in FAILURES]
    for result in failed:
        say(f"\n{(result.round.directory / 'output.txt').read_text(errors='replace')[-4000:]}")
        say(f"repeat it: {result.round.command_line}")
    if failed:
        return 1
    return 0 if any(result.ended is Ended.VALID for result in done) else 3


def line(result: RoundResult) -> str:
    return f"{result.ended:8} {result.seconds:6.0f} s  {result.round.command_line}"


def summary(done: Sequence[RoundResult]) -> str:
    lines = [f"{line(result)}\n{'':19}{result.last_line}" for result in done]
    return "\n".join([*lines, "", totals(done), ""])


def totals(done: Sequence[RoundResult]) -> str:
    """Count runs, seeds and power cuts, and how the rounds ended."""
    lines = []
    for kind, unit in UNITS.items():
        of_kind = [result for result in done if result.round.kind == kind]
        ended = Counter(result.ended for result in of_kind)
        counts = ", ".join(f"{n} {how}" for how, n in sorted(ended.items())) or "none"
        lines.append(
            f"{kind}: {sum(result.round.amount for result in of_kind)} {unit}; rounds: {counts}"
        )
    seeds = [str(result.round.seed) for result in done if result.round.kind == "chaos"]
    lines.append(f"chaos seeds: {' '.join(dict.fromkeys(seeds)) or 'none'}")
    return "\n".join(lines)
