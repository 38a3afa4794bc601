"""``python -m jepsen sim`` (``make sim``): run many seeds on all cores and sum up what happened."""

import argparse
import contextlib
import gc
import logging
import math
import multiprocessing
import os
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, replace
from itertools import islice, takewhile

from jepsen.simulator.clients import OPT_IN_WORKLOADS, SHARED
from jepsen.simulator.days import simulation_of
from jepsen.simulator.faults import KINDS
from jepsen.simulator.operator_errors.run import MISTAKES, Mistakes
from jepsen.simulator.plan import CHAOS_S, Plan
from jepsen.simulator.shrink import Failed, shrink
from jepsen.simulator.simulator import Outcome, Simulation
from kvstore.cli.meter import progress_bar
from kvstore.cli.option_types import time_limit, whole
from kvstore.cli.parser import Parser
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.text import quantities

SHOWN_FAILURES = 3
"""How many failing seeds are printed in full and shrunk."""
SHRINK_S = 60.0
"""Wall-clock seconds for shrinking one failing run."""
GC_OBJECTS = 2_000_000
"""Allocations after which the garbage collector runs within a seed: some hundred megabytes."""


@dataclass(frozen=True, slots=True)
class RunResult:
    """The result of running a plan. ``failure`` is empty if no invariant was violated."""

    plan: Plan
    outcome: Outcome
    failure: str
    seconds: float
    """CPU time."""


def parser() -> argparse.ArgumentParser:
    parser = Parser(
        prog="python -m jepsen sim",
        description="Run simulated clusters under faults, each from its seed, and check all"
        " promises. Exit code: 0 all kept, 1 not.",
    )
    parser.add_argument("--seeds", type=whole(1), default=100, help="how many (default 100)")
    parser.add_argument(
        "--budget",
        type=quantities.seconds,
        default=math.inf,
        help="processor seconds after which no further seed begins",
    )
    parser.add_argument("--start", type=whole(0), default=0, help="the first one (default 0)")
    parser.add_argument(
        "--jobs", type=whole(1), default=os.cpu_count() or 1, help="processes (default: the cores)"
    )
    parser.add_argument(
        "--members", type=whole(0, 7), default=0, help="1 to 7; 0: drawn from the seed"
    )
    parser.add_argument("--clients", type=whole(-1), default=-1, help="how many; -1: drawn")
    parser.add_argument(
        "--transactors",
        type=whole(-1, 2),
        default=-1,
        help="0 to 2 clients of many keys; -1: drawn",
    )
    parser.add_argument(
        "--contenders",
        type=whole(-1, 8),
        default=-1,
        help="0 to 8 clients each of the Lock and Election services; -1: drawn unless --clients",
    )
    parser.add_argument("--watchers", type=whole(-1, 4), default=-1, help="0 to 4; -1: 4")
    parser.add_argument(
        "--workload",
        choices=sorted({*SHARED, *OPT_IN_WORKLOADS}),
        default="",
        help="of `kvstore chaos`, for a third of the clients (default: drawn)",
    )
    parser.add_argument(
        "--chaos", type=quantities.seconds, default=CHAOS_S, help="virtual seconds of faults"
    )
    parser.add_argument(
        "--days",
        type=quantities.days,
        default=0.0,
        help="virtual days of each run: hours of calm between short times of faults",
    )
    parser.add_argument(
        "--changes",
        action=argparse.BooleanOptionalAction,
        help="whether members come and go (default: drawn)",
    )
    parser.add_argument(
        "--pre-vote",
        action=argparse.BooleanOptionalAction,
        help="whether candidates ask first (default: drawn)",
    )
    parser.add_argument(
        "--plain", action="store_true", help="equal members, quick links, no bursts of large puts"
    )
    parser.add_argument(
        "--mistakes",
        action="store_true",
        help="an operator's mistakes, through the real start and join code; --without and --skip"
        " then name mistakes, and of the other settings of a run only --members counts",
    )
    parser.add_argument(
        "--without",
        type=_kinds,
        default=frozenset(),
        help=f"{', '.join(KINDS)}; with --mistakes: {', '.join(MISTAKES)}",
    )
    parser.add_argument("--skip", type=_numbers, default=frozenset(), help="faults, by number")
    parser.add_argument(
        "--files",
        action=argparse.BooleanOptionalAction,
        help="logs and LMDB in real files (default: with every fourth seed)",
    )
    parser.add_argument("--trace", action="store_true", help="print every event; implies one job")
    parser.add_argument("--hash", action="store_true", help="print the trace's digests alone")
    parser.add_argument(
        "--shrink",
        type=time_limit,
        default=SHRINK_S,
        help="seconds for making a failing run smaller",
    )
    return parser


def _kinds(text: str) -> frozenset[str]:
    kinds = frozenset(filter(None, text.split(",")))
    if unknown := sorted(kinds - {*KINDS, *MISTAKES, "heal"}):
        raise argparse.ArgumentTypeError(f"no kind of fault: {', '.join(unknown)}")
    return kinds


def _numbers(text: str) -> frozenset[int]:
    return frozenset(map(int, filter(None, text.split(","))))


def plans_of(options: argparse.Namespace) -> list[Plan]:
    first = Plan(
        options.start,
        members=options.members,
        clients=options.clients,
        transactors=options.transactors,
        watchers=options.watchers,
        contenders=options.contenders,
        workload=options.workload,
        chaos_s=options.chaos,
        days=options.days,
        changes=options.changes,
        pre_vote=options.pre_vote,
        plain=options.plain,
        without=options.without,
        skip=options.skip,
        files=options.files,
        mistakes=options.mistakes,
    )
    return [replace(first, seed=options.start + number) for number in range(options.seeds)]


def main(arguments: Sequence[str]) -> int:
    options = parser().parse_args(arguments)
    chosen = plans_of(options)
    with batch_mode():
        if options.trace or options.hash:
            return _show(chosen, trace=options.trace)
        return _run(chosen, options)


def _run(chosen: Sequence[Plan], options: argparse.Namespace) -> int:
    started = time.monotonic()
    progress = progress_bar(sys.stderr, "Simulating", len(chosen), "seeds")
    ran: list[RunResult] = []
    in_budget = takewhile(lambda _: sum(result.seconds for result in ran) < options.budget, chosen)
    try:
        for result in run_all(in_budget, min(options.jobs, len(chosen))):
            ran.append(result)
            progress.set_postfix(failed=sum(bool(each.failure) for each in ran), refresh=False)
            progress.update()
            if result.failure:
                progress.clear()
                print(f"seed {result.plan.seed} failed", flush=True)
    finally:
        progress.close()
    ran.sort(key=lambda result: result.plan.seed)
    print(summary(ran, time.monotonic() - started))
    failed = [result for result in ran if result.failure]
    if len(failed) > SHOWN_FAILURES:
        print(f"\nthe first {SHOWN_FAILURES} of them:")
    for result in failed[:SHOWN_FAILURES]:
        print(f"\n{result.failure}", flush=True)
        if options.shrink > 0:
            print(_shrunk(result, options.shrink), flush=True)
    return 1 if failed else 0


@contextlib.contextmanager
def batch_mode() -> Iterator[None]:
    """Disable logging, and collect garbage only between runs, while the context is open."""
    disabled = logging.root.manager.disable
    thresholds = gc.get_threshold()
    _enter_batch_mode()
    try:
        yield
    finally:
        logging.disable(disabled)
        gc.set_threshold(*thresholds)
        gc.unfreeze()


def _enter_batch_mode() -> None:
    logging.disable(logging.CRITICAL)
    gc.freeze()  # imported modules never become garbage
    # Collecting cycles within a run took a tenth of its time, and freed little.
    gc.set_threshold(GC_OBJECTS, 20, 100)


def _simulation(plan: Plan) -> Simulation | Mistakes:
    return Mistakes(plan) if plan.mistakes else simulation_of(plan)


def _show(chosen: Iterable[Plan], *, trace: bool) -> int:
    """Run the plans in sequence. Print each trace's digest, and with `trace` all its events."""
    for plan in chosen:
        simulation = _simulation(plan)
        if trace:
            simulation.loop.on_event = print
        try:
            outcome = simulation.run()
        except Violation as violation:
            print(violation)
            return 1
        print(outcome.trace_hash)
        del simulation
        gc.collect()
    return 0


def run_one(plan: Plan) -> RunResult:
    started = time.process_time()
    simulation = _simulation(plan)
    failure = ""
    try:
        simulation.run()
    except Violation as violation:
        failure = str(violation)
    result = RunResult(plan, simulation.outcome(), failure, time.process_time() - started)
    del simulation
    gc.collect()
    return result


def run_all(chosen: Iterable[Plan], jobs: int) -> Iterator[RunResult]:
    """Run the plans in `jobs` processes, and yield each result as it finishes."""
    if jobs <= 1:
        yield from map(run_one, chosen)
        return
    # Spawn instead of forking, since this process may have threads.
    context = multiprocessing.get_context("spawn")
    waiting = iter(chosen)
    with ProcessPoolExecutor(jobs, context, initializer=_enter_batch_mode) as pool:
        # Submit only a few plans at a time, so that an interrupted run ends soon.
        running: set[Future[RunResult]] = {
            pool.submit(run_one, plan) for plan in islice(waiting, 2 * jobs)
        }
        while running:
            done, running = wait(running, return_when=FIRST_COMPLETED)
            for future in done:
                yield future.result()
            running |= {pool.submit(run_one, plan) for plan in islice(waiting, len(done))}


def summary(ran: Sequence[RunResult], real_s: float) -> str:
    """Return the event counts and totals of all runs as text."""
    counts: Counter[str] = Counter()
    seeds: Counter[str] = Counter()
    for result in ran:
        counts.update(result.outcome.counts)
        seeds.update(result.outcome.counts.keys())
    events = sum(result.outcome.events for result in ran)
    virtual_s = sum(result.outcome.virtual_s for result in ran)
    busy_s = sum(result.seconds for result in ran)
    failed = [str(result.plan.seed) for result in ran if result.failure]
    lines = [f"{'times':>9} {'seeds':>6}"]
    lines += [f"{counts[what]:9} {seeds[what]:6}  {what}" for what in sorted(counts)]
    lines += [
        f"{len(ran)} seeds in {real_s:.1f} s, {events} events",
        f"{virtual_s:.0f} virtual seconds: {virtual_s / max(busy_s, 1e-9):.0f} in one second of a"
        f" processor, {virtual_s / max(real_s, 1e-9):.0f} in a real one",
        f"failed: {', '.join(failed) or 'none'}",
    ]
    return "\n".join(lines)


def _shrunk(result: RunResult, seconds: float) -> str:
    """Shrink a failing run, and describe the result."""

    def fails(plan: Plan) -> Failed | None:
        return _failed(run_one(plan))

    started = time.monotonic()
    failed = _failed(result)
    assert failed is not None
    plan, failed = shrink(result.plan, failed, fails, lambda: time.monotonic() < started + seconds)
    if plan == result.plan:
        return f"Seed {plan.seed} could not be made smaller in {seconds:.0f} s."
    return f"Seed {plan.seed} made smaller:\n{failed.text}"


def _failed(result: RunResult) -> Failed | None:
    if not result.failure:
        return None
    return Failed(result.failure, result.outcome.virtual_s, result.outcome.faults)
