"""`make mutants`: check that every mutant, or some of them, is found.

Each runs in a separate process, since a mutant may be so broken that it never ends.
"""

import argparse
import json
import signal
import subprocess
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import Final

from kvstore.cli.option_types import time_limit, whole
from kvstore.cli.parser import Parser
from tests.mutants.programs import module_program
from tests.mutants.written.find import SIM_BUDGET_S, Outcome, hunt, method_of
from tests.mutants.written.registry import TOPICS, Mutant, mutants

LIMITS_S: Final = {"sim": 4 * SIM_BUDGET_S, "chaos": 480.0, "power": 300.0}
"""Time after which the search for one mutant is killed, by kind of test."""
HANGS: Final = "the simulation hangs"
_INTERRUPTED: Final = (128 + signal.SIGINT, -signal.SIGINT, -signal.SIGTERM)
RESULTS: Final = Path(__file__).with_name("mutants.json")
"""What last found each mutant. Tests repeat the seeds that it names."""


def main(arguments: Sequence[str]) -> int:
    """Run the command. Returns 0 if all mutants were found, 1 if not, 2 if not possible."""
    parser = Parser(
        prog="python -m tests.mutants.written",
        description="Check that servers broken on purpose are found, each in a separate process."
        f" Results are kept in {RESULTS.name}, unless mutants are named."
        " Exit code: 0 all found, 1 some not found, 2 not possible.",
    )
    parser.add_argument("names", nargs="*", help="mutants to look for (default: all)")
    parser.add_argument("--half", choices=tuple(LIMITS_S), help="only mutants for this test")
    parser.add_argument("--topic", choices=TOPICS, help="only mutants of one topic")
    parser.add_argument("--jobs", type=whole(1), default=1, help="simulations to run in parallel")
    parser.add_argument("--seed", type=int, default=0, help="first seed")
    parser.add_argument(
        "--budget",
        type=time_limit,
        default=SIM_BUDGET_S,
        help="processor seconds per simulated mutant",
    )
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    known = mutants()
    unknown = sorted(set(options.names) - known.keys())
    if unknown:
        parser.error(f"no such mutant: {', '.join(unknown)}")
    if options.worker:
        mutant = known[options.names[0]]
        found = hunt(mutant, first_seed=options.seed, budget_s=options.budget)
        print(json.dumps(asdict(found)))
        return 0
    chosen = [
        mutant
        for mutant in known.values()
        if (not options.names or mutant.name in options.names)
        and options.half in (None, method_of(mutant))
        and options.topic in (None, mutant.topic)
    ]
    if not chosen:
        given = {"half": options.half, "topic": options.topic}
        filters = " ".join(f"--{key}={value}" for key, value in given.items() if value is not None)
        among = f" among {', '.join(options.names)}" if options.names else ""
        parser.error(f"no mutant matches {filters}{among}")
    worker_args = [f"--seed={options.seed}", f"--budget={options.budget}"]
    return _hunt_all(chosen, options.jobs, worker_args, keep=not options.names)


def _hunt_all(chosen: Sequence[Mutant], jobs: int, how: Sequence[str], *, keep: bool) -> int:
    save_lock = threading.Lock()

    def run_one(mutant: Mutant) -> Outcome:
        found = _in_a_process(mutant, how)
        by = found.by or "NOT FOUND"
        tag = "" if found.expected else "  UNEXPECTED"
        print(f"{found.seconds:6.1f} s {found.tries:3}  {found.mutant}: {by}{tag}  {found.text}",
              flush=True)  # fmt: skip
        if keep:
            with save_lock:
                _save([found])  # save now, so that an interruption loses nothing
        return found

    with ThreadPoolExecutor(jobs) as pool:
        outcomes = list(pool.map(run_one, [m for m in chosen if method_of(m) == "sim"]))
    # Chaos and power runs need the whole machine, so they run one at a time.
    outcomes += [run_one(m) for m in chosen if method_of(m) != "sim"]
    caught = [outcome for outcome in outcomes if outcome.by and outcome.expected]
    print(f"{len(caught)} of {len(outcomes)} found")
    if missed := [outcome.mutant for outcome in outcomes if outcome not in caught]:
        print("To look for the others again: python -m tests.mutants.written", *how, *missed)
    return 0 if len(caught) == len(outcomes) else 1


def _in_a_process(mutant: Mutant, how: Sequence[str]) -> Outcome:
    method = method_of(mutant)
    command = module_program(__package__, "--worker", *how, mutant.name)
    try:
        process = subprocess.run(
            command, capture_output=True, text=True, timeout=LIMITS_S[method], check=False
        )
    except subprocess.TimeoutExpired:
        by = HANGS if method == "sim" else ""
        return Outcome(mutant.name, method, by, 1, LIMITS_S[method], "", by in mutant.caught_by)
    if process.returncode in _INTERRUPTED:  # keep the mutant's previous result
        raise KeyboardInterrupt
    if process.returncode:
        text = (process.stderr.splitlines() or ["no message"])[-1]
        return Outcome(mutant.name, method, "", 0, 0.0, f"the hunt failed: {text}", False)
    return Outcome(**json.loads(process.stdout.splitlines()[-1]))


def _save(outcomes: Sequence[Outcome]) -> None:
    """Add outcomes to the kept results. They replace earlier ones of the same mutants."""
    past = {str(row["mutant"]): row for row in _saved_results()}
    past.update((outcome.mutant, asdict(outcome)) for outcome in outcomes)
    lines = ",\n".join(json.dumps(past[name], sort_keys=True) for name in sorted(past))
    RESULTS.write_text(f"[\n{lines}\n]\n")


def _saved_results() -> list[dict[str, object]]:
    return json.loads(RESULTS.read_text()) if RESULTS.exists() else []
