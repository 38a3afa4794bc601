"""Look for one mutant with the simulation, chaos or power cuts, within a budget.

A mutant counts as found only if the finding fits (`Mutant.caught_by`), and a simulated one only if
its seed passes without the mutant. A run that fails for another reason proves nothing about the
checker that should have noticed.
"""

import logging
import re
import tempfile
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from jepsen.checkers import queues
from tests.mutants.written.registry import Chaos, Mutant, Power, Sim

SIM_BUDGET_S: Final = 240.0
"""CPU seconds: enough for 80 seeds of the most expensive kind on a slow machine."""
INVARIANTS: Final[tuple[tuple[str, str], ...]] = (
    ("one holder at a time", f"{queues.TWO_HOLDERS}|{queues.NOT_RISING}"),
    ("a lost place is not granted", queues.LEASE_ENDED),
    ("a reported holder is current", queues.STALE_HOLDER),
    ("leaders are observed in order", queues.OUT_OF_ORDER),
    ("histories stay apart", r"crosses histories"),
    ("one process for an id", r"speak for one member at once"),
    ("a new holder of an id loses nothing", r"takes over a member id"),
    ("only a fit learner is promoted", r"was promoted, and"),
    ("no alarm while there is room", r"has raised NOSPACE in"),
    ("a join does no harm", r"changes a cluster|in contact with its cluster"),
    ("nobody serves beside its cluster", r"serves (alone, although|beside its original|a second)"),
    ("a recovery never forks", r"a recovery forks|a refused start has changed"),
    ("those that serve together agree", r"members that serve together differ"),
    ("only a quorum stops a serving member", r"has no quorum, and stops"),
    ("an empty cluster yields to older data", r"serves in the place of older data"),
    ("no stranger stops a healthy cluster", r"stops a healthy cluster"),
    ("the advice works", r"wrong advice"),
    ("data and --join agree", r"--join answers for another"),
    ("election safety", r"election safety"),
    ("log matching", r"log matching"),
    ("leader completeness", r"leader completeness"),
    ("state machine safety", r"state machine safety|committed \d+ after"),
    ("durable on a quorum", r"but is durable on"),
    ("dense revisions", r"went from revision|fell back to revision|ahead of what is committed"),
    ("equal revision, equal events", r"has other events at revision"),
    ("equal index, equal state", r"at index \d+ has"),
    ("member list", r"has members .* and the configuration"),
    ("a refused write never shows", r"although the client was told|but it was written"),
    ("a value is written once", r"was written twice"),
    ("revisions of a key", r"wrong revisions in"),
    ("a lease lasts its time", r"went with lease|was granted and is not there|renewed in time"),
    ("a lease ends on time", r"has not proposed to revoke"),
    ("no key of an unknown lease", r"has keys with an unknown lease"),
    ("keys go with their lease", r"outlived the revocation"),
    ("stale read or write", r"was known before it began"),
    ("the operator's answers", r"the operator was told|the addition of|was answered twice"),
    ("a compare tells the truth", r"compare of"),
    ("physical compaction", r"has not removed revisions below|nobody told"),
    ("watch delivery", r"the watch of \w+ (on|at|got) "),
    ("acknowledged writes are there",
     r"acknowledged at|does not exist|ends with|ends at revision|was acknowledged"),
    ("answers agree with the history", r"was answered"),
    ("a member starts with what it had",
     r"cannot start|hard_state\.|outside the log|follow on|contradicts the segments|beyond the"
     r"|the log reads back|WalCorrupt|WalNotInitialised"),
    ("what a compaction leaves", r"still stores .* and lacks"),
    ("liveness", r"no write through|not settled"),
    ("calm", r"without a fault|after all faults|has stopped as the leader"),
    ("a planned stop", r"has stopped (at|with) "),
    ("rules of HTTP/2", r"broke a rule of HTTP/2|ended a connection|reset <"),
    ("frames arrive whole", r"cannot read a member's frame"),
    ("bounded buffers", r"wait on a connection"),
    ("a leader that lives stays", r"the living leader"),
    ("an iteration keeps its budget", r"exceeds its budget"),
    ("a commit has whole entries", r"commits half an entry"),
)  # fmt: skip
"""(invariant, pattern of its violation messages). Any other message is a member's exception."""
MEMBER_FAILS: Final = "a member fails"
NEVER_CALLED: Final = "no patched function was ever called"


@dataclass(frozen=True, slots=True)
class Outcome:
    """Result of the search for one mutant.

    Attributes:
        by: the invariant, or ``checker: kind``; "" if nothing was found.
        tries: number of seeds, runs or cuts.
        text: first line of the finding.
    """

    mutant: str
    half: str
    by: str
    tries: int
    seconds: float
    text: str = ""
    expected: bool = True
    calls: int | None = None
    """Calls of patched functions in the simulation; for real members, the functions called."""


def method_of(mutant: Mutant) -> str:
    """Return the kind of test that must find the mutant: ``sim``, ``chaos`` or ``power``."""
    return type(mutant.hunt).__name__.lower()


def hunt(mutant: Mutant, *, first_seed: int = 0, budget_s: float = SIM_BUDGET_S) -> Outcome:
    """Look for a mutant as its plan says. Patches this process if the plan is a simulation."""
    disabled = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        return _hunt(mutant, first_seed, budget_s)
    finally:
        logging.disable(disabled)


class Found(NamedTuple):
    """Result of one kind of test. `by` is "" if it found nothing."""

    by: str
    tries: int
    text: str
    calls: int | None
    """How many calls of patched functions were seen, or None if that is unknown."""


def _hunt(mutant: Mutant, first_seed: int, budget_s: float) -> Outcome:
    plan = mutant.hunt
    # Simulations are charged CPU time, so the load on the machine does not matter.
    clock = time.process_time if isinstance(plan, Sim) else time.monotonic
    began = clock()
    if isinstance(plan, Sim):
        seeds = range(first_seed, first_seed + plan.seeds)
        found = _simulate(mutant, plan, seeds, budget_s)
    elif isinstance(plan, Chaos):
        found = _chaos(mutant, plan, first_seed)
    else:
        found = _power(mutant, plan, first_seed)
    elapsed_s = clock() - began
    by, tries, text, calls = found
    expected = not by or by in mutant.caught_by
    if calls == 0:
        by = ""
        text = f"{NEVER_CALLED}, so nothing is broken"
        expected = False
    return Outcome(mutant.name, method_of(mutant), by, tries, elapsed_s, text, expected, calls)


def invariant(text: str) -> str:
    """Return the name of the invariant that a simulation's message is about."""
    for name, pattern in INVARIANTS:
        if re.search(pattern, text):
            return name
    return MEMBER_FAILS


def _simulate(mutant: Mutant, plan: Sim, seeds: range, budget_s: float) -> Found:
    end = time.process_time() + budget_s
    by = ""
    text = ""
    failed_seed = 0
    tries = 0
    calls: Counter[str] = Counter()
    for seed in seeds:
        tries += 1
        # A patch may keep state, so each seed gets a new one and can be repeated alone.
        with mutant.applied() as patches:
            if failure := _failure_of(seed, plan):
                by = invariant(failure)
                text = failure
                failed_seed = seed
        calls.update(patches.calls)
        if by in mutant.caught_by or time.process_time() >= end:
            break
    if by and (failure := _failure_of(failed_seed, plan)):
        return Found("", tries, f"the unbroken server fails too: {failure}", None)
    return Found(by, tries, text, calls.total() if calls else None)


def _failure_of(seed: int, plan: Sim) -> str:
    """Simulate one seed. Return the first line of its violation, or "" if it passes."""
    from kvstore.testing.simulation.machines.loop import Violation
    from tests.mutants.written.simulation import simulate

    try:
        simulate(seed, plan)
    except Violation as violation:
        return str(violation).splitlines()[0]
    return ""


def _chaos(mutant: Mutant, plan: Chaos, first_seed: int) -> Found:
    from jepsen import runner
    from kvstore.cluster.recording.records import Validity
    from tests.mutants.written.launch import program

    last_result = ("", plan.runs, "")
    call_count = 0
    for attempt in range(plan.runs):
        with tempfile.TemporaryDirectory(prefix="mutant-") as directory:
            result = runner.run(
                runner.Plan(
                    seed=first_seed + attempt,
                    workloads=plan.workloads,
                    faults=plan.faults,
                    size=plan.size,
                    seconds=plan.seconds,
                    fault_s=plan.fault_s,
                    pause_s=plan.pause_s,
                    flags=plan.flags,
                    program=program(mutant.name),
                    directory=Path(directory),
                ),
                say=lambda line: None,
            )
            call_count += _first_calls(Path(directory))
        for verdict in result.verdicts:
            if verdict.validity is not Validity.INVALID:
                continue
            for finding in verdict.findings:
                by = f"{verdict.checker}: {finding.kind}"
                if by in mutant.caught_by:
                    return Found(by, attempt + 1, finding.text.splitlines()[0], call_count)
                last_result = (by, attempt + 1, finding.text.splitlines()[0])
    return Found(*last_result, call_count)


def _power(mutant: Mutant, plan: Power, first_seed: int) -> Found:
    from jepsen.power.run import cut_again_and_again
    from tests.mutants.written.launch import program

    with tempfile.TemporaryDirectory(prefix="mutant-") as directory:
        report = cut_again_and_again(
            Path(directory),
            cuts=plan.cuts,
            seed=first_seed,
            size=plan.size,
            program=program(mutant.name),
            say=lambda line: None,
        )
        call_count = _first_calls(Path(directory))
    for finding in report.verdict.findings:
        by = f"{report.verdict.checker}: {finding.kind}"
        return Found(by, report.cuts + 1, finding.text.splitlines()[0], call_count)
    return Found("", report.cuts, "", call_count)


def _first_calls(directory: Path) -> int:
    """Count the first calls of patched functions that members reported in their logs.

    Patches that are not functions report nothing.
    """
    from tests.mutants.written.launch import FIRST_CALL

    return sum(
        log.read_text(errors="replace").count(FIRST_CALL) for log in directory.rglob("*.log")
    )
