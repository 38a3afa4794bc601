"""The decorator `simulate`: tries seeds until one fails, then repeats, shrinks and explains it."""

from __future__ import annotations

import contextlib
import functools
import gc
import inspect
import itertools
import math
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, Concatenate, Final, NoReturn, ParamSpec

from kvstore.testing import summary
from kvstore.testing.checks import rules
from kvstore.testing.faults.catalogue import KINDS
from kvstore.testing.faults.steps import unnamed_note
from kvstore.testing.recording.records import Validity
from kvstore.testing.security import User, parse_users
from kvstore.testing.simulation import explain
from kvstore.testing.simulation.escapes import refuse_real_times
from kvstore.testing.simulation.event_loop import Escape, SimulationError, current
from kvstore.testing.simulation.frames import is_users
from kvstore.testing.simulation.sandbox import Sandbox
from kvstore.testing.simulation.shrink import shrink
from kvstore.testing.simulation.trial import CheckFailed, Outcome, Plan, Test
from kvstore.testing.simulation.watchdog import Watchdog
from kvstore.text.words import count

P = ParamSpec("P")
__tracebackhide__ = True

MAX_UNTOUCHED: Final = 10
"""Seeds in a row whose faults the program does not feel. They do not count as passed."""
_NO_FAILURES: Final = ("Skipped", "SkipTest", "XFailed", "Exit", "BdbQuit")
"""Exceptions with which pytest and debuggers end a test."""


def simulate(
    seeds: int | Iterable[int] = 100,
    *,
    timeout_s: float = 300,
    users: Mapping[str, str | User] | None = None,
    strict: bool = False,
    allow: Iterable[str] = (),
) -> Callable[[Callable[Concatenate[Any, P], Awaitable[object]]], Callable[..., None]]:
    """Run an async test on a simulated cluster, once for each seed. It gets `sim` and its fixtures.

    Args:
        seeds: how many must pass, or which ones.
        timeout_s: virtual seconds, besides those of `chaos`, after which the test counts as hung.
        users: enable authentication with these users, as on `Cluster`.
        strict: an error that a check finds in the calls fails the seed.
        allow: the names of checks to turn off.
    """
    if callable(seeds):
        raise TypeError("write @simulate(), with parentheses")
    chosen = seeds if isinstance(seeds, int) else list(seeds)
    if not chosen or not all(isinstance(n, int) and n >= 0 for n in _listed(chosen)):
        raise ValueError(f"seeds: expected a number above 0, or a list of seeds, not {seeds!r}")
    if isinstance(timeout_s, str) or not 0 < timeout_s < math.inf:
        raise ValueError(f"timeout_s: expected a number above 0, not {timeout_s!r}")
    parsed = parse_users(users or {})
    try:
        allowed = rules.known(allow)
    except ValueError as error:
        raise ValueError(f"allow: {error}") from None

    def decorate(function: Callable[Concatenate[Any, P], Awaitable[object]]) -> Callable[..., None]:
        signature = inspect.signature(function)
        if not inspect.iscoroutinefunction(function) or "sim" not in signature.parameters:
            raise TypeError(f"write async def {function.__name__}(sim), to be simulated")
        others = [each for each in signature.parameters.values() if each.name != "sim"]
        signature = signature.replace(parameters=others)

        @functools.wraps(function)
        def test(*args: Any, **kwargs: Any) -> None:
            given = signature.bind(*args, **kwargs).arguments
            call: Callable[..., Awaitable[object]] = function
            refuse_real_times(given)
            with _prepared() as (sandbox, watchdog):
                runs = Test(
                    body=functools.partial(_call, call, given),
                    timeout_s=timeout_s,
                    users=parsed,
                    strict=strict,
                    allowed=allowed,
                    sandbox=sandbox,
                    watchdog=watchdog,
                    caplog=given.get("caplog"),
                )
                if replay := os.environ.get(explain.REPLAY):
                    _replay(runs, function.__name__, replay)
                else:
                    _search(runs, function.__name__, chosen)

        test.__signature__ = signature  # type: ignore[attr-defined]
        return test

    return decorate


def _listed(seeds: int | list[int]) -> list[int]:
    return [seeds] if isinstance(seeds, int) else seeds


def _call(function: Callable[..., Awaitable[object]], given: Mapping[str, Any], sim: Any) -> Any:
    return function(**given, sim=sim)


@contextlib.contextmanager
def _prepared() -> Iterator[tuple[Sandbox, Watchdog]]:
    if current() is not None:
        raise SimulationError("one simulation cannot run inside another")
    with contextlib.ExitStack() as stack:
        was_frozen, watchdog = gc.get_freeze_count(), Watchdog()
        stack.enter_context(watchdog.watching())
        gc.unfreeze()  # or the sandbox would not find all objects
        sandbox = Sandbox(stack)
        gc.freeze()  # so that a collection costs only what the run has made
        if not was_frozen:
            stack.callback(gc.unfreeze)
        if gc.isenabled():
            stack.callback(gc.enable)
        gc.disable()
        yield sandbox, watchdog


def _search(test: Test, name: str, seeds: int | list[int]) -> None:
    passed, untouched, unfelt = 0, list[int](), frozenset(KINDS)
    findings = explain.Findings()
    for seed in itertools.count(1) if isinstance(seeds, int) else seeds:
        outcome = test.run(Plan(seed))
        if outcome.error is not None:
            _fail(test, name, outcome)
        if outcome.verdict.touching and outcome.verdict.validity is Validity.UNKNOWN:
            raise SimulationError(f"seed {seed} proves too little: {outcome.verdict.reason}")
        findings.add(outcome)
        passed += bool(outcome.verdict.touching)
        untouched = [] if outcome.verdict.touching else [*untouched, seed]
        unfelt &= outcome.unfelt
        if passed == seeds:
            break
        if untouched and (not isinstance(seeds, int) or len(untouched) == MAX_UNTOUCHED):
            raise _proves_nothing(outcome, untouched)
    for kind in sorted(unfelt):
        need = KINDS[kind].felt_with or KINDS[kind].needs
        raise SimulationError(f"{kind} had nothing to hit in any seed: it needs {need}")
    if text := "\n".join(findings.lines(name)):
        summary.publish(text)


def _proves_nothing(last: Outcome, seeds: list[int]) -> SimulationError:
    if not last.recording.faults and not last.steps:
        why = "none was injected while it ran; call await sim.chaos() or a fault such as sim.kill()"
    elif not any(process.calls for process in last.recording.processes):
        why = "no process called the cluster"
    else:
        why = "keep it calling the cluster while they last, with the keys that they select"
    which = f"seed {seeds[0]}" if len(seeds) == 1 else f"{count(len(seeds), 'seed')} in a row"
    return SimulationError(f"no fault touched the program in {which}: {why}")


def _fail(test: Test, name: str, found: Outcome) -> NoReturn:
    """Run a failure again, and shrink it if it repeats."""
    assert found.error is not None
    if type(found.error).__name__ in _NO_FAILURES:
        raise found.error
    again = test.run(found.drawn)
    smallest = found
    if _same(found, again) and not isinstance(found.error, Escape | SimulationError):
        smallest = shrink(found, test.run)
        again = again if smallest is found else test.run(smallest.drawn)
    if not _same(smallest, again):
        _not_repeatable(name, smallest, again)
    _raise(again, explain.explain(again, name, [], shrunk_from=len(found.steps)))


def _same(one: Outcome, other: Outcome) -> bool:
    return (one.digest, one.failure) == (other.digest, other.failure)


def _not_repeatable(name: str, found: Outcome, again: Outcome) -> NoReturn:
    how = "failed in another way" if again.error else "passed"
    where = explain.difference(found, again)
    note = f"This failure does not repeat: the same seed {how} the second time. {explain.REMEDY}"
    _raise(found, explain.explain(found, name, [note + where], shrunk_from=0))


def _replay(test: Test, name: str, text: str) -> None:
    try:
        plan, digest = Plan.parse(text)
    except ValueError as error:
        raise SimulationError(f"{explain.REPLAY}: {error}") from None
    outcome = test.run(plan, echo=True)
    notes = []
    unnamed = plan.steps is None or not all(step.name for step in plan.steps)
    if unnamed and outcome.steps and digest != outcome.digest:
        notes.append(unnamed_note(outcome.steps))
    elif digest and digest != outcome.digest:
        notes.append(
            "This run differs from the recorded one. If the code is unchanged, it iterates over a"
            " set, or depends on something else outside the simulation."
        )
    if outcome.error is not None:
        if type(outcome.error).__name__ in _NO_FAILURES:
            raise outcome.error
        _raise(outcome, explain.explain(outcome, name, notes, shrunk_from=0))
    findings = explain.Findings()
    findings.add(outcome)
    passed = f"The replay has passed. Unset {explain.REPLAY} to run all seeds."
    summary.publish("\n".join([*notes, *findings.lines(name), passed]))


def _raise(outcome: Outcome, note: str) -> NoReturn:
    """Raise the program's own exception, from its first frame on, so that --pdb stops in it."""
    assert outcome.error is not None
    first = trace = outcome.error.__traceback__
    while trace is not None and not is_users(trace.tb_frame.f_code.co_filename):
        trace = trace.tb_next
    outcome.error.add_note(note)
    ours = isinstance(outcome.error, SimulationError | CheckFailed)
    raise outcome.error.with_traceback(trace or (None if ours else first))
