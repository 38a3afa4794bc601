"""The decorator `simulate`: tries seeds until one fails, or prints a summary."""

import contextlib
import functools
import gc
import inspect
import itertools
import math
import os
from annotationlib import Format
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, Concatenate, Final, NoReturn

from kvstore.cluster.credentials.security import User, parse_users
from kvstore.nemesis.catalogue import SIMULATED
from kvstore.system.clock import monotonic
from kvstore.testing.checks import rules
from kvstore.testing.checks.patience import PATIENCE_S
from kvstore.testing.simulation import explain, failure, settings, workers
from kvstore.testing.simulation.aimed_runs import AimedRuns
from kvstore.testing.simulation.escapes import refuse_real_times
from kvstore.testing.simulation.event_loop import SimulationError, current
from kvstore.testing.simulation.progress import Progress
from kvstore.testing.simulation.sandbox import Sandbox
from kvstore.testing.simulation.tally import Result, Tally
from kvstore.testing.simulation.trial import InDoubt, Outcome, Plan, Test
from kvstore.testing.simulation.watchdog import Watchdog
from kvstore.text.words import count, printable
from kvstore.transfer.key_file import KeyFile

__tracebackhide__ = True

MAX_UNTOUCHED: Final = 10
"""The search fails after this many consecutive seeds in which no fault affects the program."""


def simulate[**P](
    seeds: int | Iterable[int] = 100,
    *,
    timeout_s: float = 300,
    users: Mapping[str, str | User] | None = None,
    import_file: str | os.PathLike[str] | None = None,
    strict: bool = False,
    allow: Iterable[str] = (),
    deny: Iterable[str] = (),
    patience_s: float = PATIENCE_S,
) -> Callable[[Callable[Concatenate[Any, P], Awaitable[object]]], Callable[..., None]]:
    """Decorate an async test, so that it runs on a simulated cluster once for each seed.

    Args:
        seeds: the number of seeds that must pass, or a list of seeds.
        timeout_s: the test's time limit in virtual seconds. Time spent in `Simulation.chaos` does
            not count.
        users: enable authentication with these users, as on `Cluster`.
        import_file: every seed begins with the keys of this file, as on `Cluster`.
        strict: look harder for mistakes. After the test returns, heal all faults, run the
            processes for 10 s more, and count their watches and leased keys.
        allow: the names of checks to turn off.
        deny: the names of checks whose warnings also fail a seed, or "warnings" for all checks.
            Passing `deny` turns on `strict`. If you deny "watch-abandoned", the program must keep
            every watch that it keeps in a run without faults. If you deny "key-not-restored", the
            same rule applies to its leased keys.
        patience_s: the time, in virtual seconds, that the checks give a process to recover, for
            example to reopen a lost watch.

    The test receives a `Simulation` in its argument ``sim``, and may also take fixtures.

    A seed fails if the test or a process raises, or if a built-in check finds an error in the
    program's calls to the cluster. As soon as one seed fails, `simulate` stops and raises that
    seed's exception, together with a timeline and a command that replays the seed. If the test has
    proved nothing, for example because none of its faults affected the program, or if the checks
    cannot judge a lost watch or key, `simulate` raises AssertionError. A test that asks for no
    fault can pass.
    """
    if callable(seeds):
        raise TypeError("write @simulate(), with parentheses")
    chosen = seeds if isinstance(seeds, int) else list(seeds)
    if not chosen or not all(isinstance(n, int) and n >= 0 for n in _listed(chosen)):
        raise ValueError(f"seeds: expected a number above 0, or a list of seeds, not {seeds!r}")
    for name, seconds in (("timeout_s", timeout_s), ("patience_s", patience_s)):
        if isinstance(seconds, str | None) or not 0 < seconds < math.inf:
            raise ValueError(f"{name}: expected a number above 0, not {seconds!r}")
    parsed_users = parse_users(users or {})
    try:
        allowed = rules.known(allow)
    except ValueError as error:
        raise ValueError(f"allow: {error}") from None
    try:
        denied = rules.denied(deny, allowed)
    except ValueError as error:
        raise ValueError(f"deny: {error}") from None

    def decorate(function: Callable[Concatenate[Any, P], Awaitable[object]]) -> Callable[..., None]:
        # An annotation may name what the test imports only for a type checker.
        signature = inspect.signature(function, annotation_format=Format.FORWARDREF)
        if not inspect.iscoroutinefunction(function) or "sim" not in signature.parameters:
            raise TypeError(f"write async def {function.__name__}(sim), to be simulated")
        others = [each for each in signature.parameters.values() if each.name != "sim"]
        signature = signature.replace(parameters=others)

        @functools.wraps(function)
        def test(*args: Any, **kwargs: Any) -> None:
            fixtures = signature.bind(*args, **kwargs).arguments
            call: Callable[..., Awaitable[object]] = function
            refuse_real_times(fixtures)
            keys = KeyFile.read(import_file)
            with _sandboxed() as (sandbox, watchdog):
                runs = Test(
                    body=functools.partial(_call, call, fixtures),
                    timeout_s=timeout_s,
                    users=parsed_users,
                    keys=keys,
                    strict=strict or bool(denied),
                    allowed=allowed,
                    denied=denied,
                    patience_s=patience_s,
                    sandbox=sandbox,
                    watchdog=watchdog,
                    caplog=fixtures.get("caplog"),
                )
                search = _Search(runs, function.__name__)
                if replay := os.environ.get(explain.REPLAY):
                    search.replay(replay)
                else:
                    search.run(chosen)

        test.__signature__ = signature  # type: ignore[attr-defined]
        return test

    return decorate


def _listed(seeds: int | list[int]) -> list[int]:
    return [seeds] if isinstance(seeds, int) else seeds


def _call(function: Callable[..., Awaitable[object]], fixtures: Mapping[str, Any], sim: Any) -> Any:
    return function(**fixtures, sim=sim)


@contextlib.contextmanager
def _sandboxed() -> Iterator[tuple[Sandbox, Watchdog]]:
    if current() is not None:
        raise SimulationError("one simulation cannot run inside another")
    with contextlib.ExitStack() as stack:
        was_frozen = gc.get_freeze_count()
        watchdog = Watchdog()
        stack.enter_context(watchdog.watching())
        gc.unfreeze()  # or the sandbox would not find all objects
        sandbox = Sandbox(stack)
        gc.freeze()  # so that collections scan only the objects that a run creates
        if not was_frozen:
            stack.callback(gc.unfreeze)
        if gc.isenabled():
            stack.callback(gc.enable)
        gc.disable()
        yield sandbox, watchdog


class _Search:
    def __init__(self, test: Test, name: str) -> None:
        self._test = test
        self._name = name
        self._settings = settings.current()
        self._tally = Tally()
        self._began = monotonic()
        self._progress = Progress(self._settings)
        self._failed: Result | None = None
        self._aimed: AimedRuns | None = None

    def run(self, seeds: int | list[int]) -> None:
        """Replay the failure cached by the last pytest run, if any, and then try the seeds."""
        self._settings.searches += 1
        with self._progress.reporting(self._so_far):
            notes = self._try_saved()
            self._failed = self._first_failure(seeds)
            if self._failed is not None:
                self._fail(self._failed)
        # Only now, because a seed that fails tells more than one that proves too little.
        if unproven := self._tally.unproven:
            raise SimulationError(unproven)
        self._require_proof()
        self._require_no_doubt()
        self._print_summary([*notes, self._tally.heading()])

    def _so_far(self) -> str:
        tally = self._tally
        text = tally.heading() if tally.seeds else "0 seeds passed."
        if tally.unproven:
            text += f" But {tally.unproven}."
        if tally.in_doubt:
            text += f" The checks cannot judge a loss in {count(len(tally.in_doubt), 'seed')}."
        if failed := self._failed:
            text += f" Seed {failed.seed} failed with {printable(failed.error, 200)}."
            plan = failed.outcome.plan if failed.outcome else Plan(failed.seed)
            text += f" To replay it, set {explain.REPLAY}={plan if plan.steps else plan.seed}."
        return text

    def _try_saved(self) -> list[str]:
        try:
            plan, _ = Plan.parse(str(self._settings.saved.get(str(self._settings.searches))))
        except ValueError:  # nothing is saved, or another release saved it
            return []
        if (outcome := self._test.run(plan)).error is not None:
            self._report(outcome, ["This failure was saved by the last run, and was tried first."])
        return [f"The saved failure of seed {plan.seed} has passed. {explain.hits(outcome)}"]

    def _first_failure(self, seeds: int | list[int]) -> Result | None:
        options = self._settings
        tally = self._tally
        untouched = 0
        if isinstance(seeds, int):
            target = options.seeds or (math.inf if options.seconds else seeds)
            numbers: Iterator[int] = itertools.count(options.first_seed)
        else:  # an explicit list of seeds overrides pytest's options
            target = math.inf
            numbers = iter(seeds)
        end = self._began + (options.seconds or math.inf if isinstance(seeds, int) else math.inf)
        results = workers.results(
            self._test, numbers, options.processes, lambda: target - tally.passed
        )
        with contextlib.closing(results):
            for result in results:
                if result.error:
                    return result
                tally.add(result)
                if isinstance(seeds, int) and (failed := self._aim(result, target)):
                    return Result.of(failed)
                untouched = untouched + 1 if result.untouched else 0
                limit = MAX_UNTOUCHED if isinstance(seeds, int) else 1
                if tally.faults_asked and untouched >= limit:
                    which = (
                        f"{untouched} seeds in a row" if untouched > 1 else f"seed {result.seed}"
                    )
                    why = result.untouched
                    raise SimulationError(f"no fault touched the program in {which}: {why}")
                if tally.passed == target or (tally.passed and monotonic() >= end):
                    break
                of_target = f"/{target:,}" if target < math.inf else ""
                self._progress.show(f"{tally.passed:,}{of_target} seeds passed")
        return None

    def _aim(self, passed: Result, seeds: float) -> Outcome | None:
        """Aim faults at each kind of call, with the first seed whose chaos has such faults."""
        if self._aimed or not passed.aimable:
            return None
        self._progress.show(f"aiming faults at the calls of seed {passed.seed}")
        self._aimed = AimedRuns(self._test, passed.seed, passed.aimable)
        return self._aimed.first_failure(seeds)

    def _outcome(self, result: Result) -> Outcome:
        return result.outcome or self._test.run(Plan(result.seed))

    def _fail(self, result: Result) -> NoReturn:
        self._progress.show(f"shrinking seed {result.seed}")
        if (found := self._outcome(result)).error is None:
            raise SimulationError(
                f"seed {result.seed} failed with {printable(result.error, 500)} in another process,"
                " but passes in this one. Seeds that run at the same time may share a file."
            )
        outcome, notes = failure.smallest(self._test, found)
        if self._tally.seeds and not notes and not any(f.effect for f in outcome.recording.faults):
            notes.append(explain.LEFTOVER_STATE_ADVICE)
        self._report(outcome, notes, shrunk_from=len(found.steps))

    def _report(self, outcome: Outcome, notes: list[str], shrunk_from: int = 0) -> NoReturn:
        failure.pass_on_skips(outcome)
        self._settings.failures[str(self._settings.searches)] = str(outcome.drawn)
        failure.report(outcome, self._name, notes, shrunk_from=shrunk_from)

    def _require_proof(self) -> None:
        tally = self._tally
        seeds = count(len(tally.seeds), "seed")
        if idle := tally.idle():
            raise SimulationError(f"the program achieved nothing in {seeds}: {idle}")
        for kind in sorted(tally.unfelt or ()):
            need = SIMULATED[kind].felt_with or SIMULATED[kind].needs
            raise SimulationError(f"{kind} had nothing to hit in any seed: it needs {need}")
        if never := [f'"{name}"' for name, times in tally.reached.items() if not times]:
            raise SimulationError(f"sometimes: {' and '.join(never)} never came true in {seeds}")

    def _require_no_doubt(self) -> None:
        if results := self._tally.in_doubt:
            checks = sorted({name for each in results if each.doubt for name in each.doubt.checks})
            outcome = self._outcome(results[0])
            raise InDoubt(explain.doubt(outcome, self._name, checks, len(results)))
        if self._aimed and (aimed := self._aimed.in_doubt) and (doubt := aimed.verdict.doubt):
            raise InDoubt(explain.doubt(aimed, self._name, doubt.checks, 1))

    def _print_summary(self, heading: list[str]) -> None:
        tally = self._tally
        lines = [*heading, *self._tally.lines()]
        lines += [printable(self._aimed.summary())] if self._aimed else []
        for check, result in sorted(tally.examples.items(), key=lambda e: e[1].found[e[0]]):
            result.outcome = self._outcome(result)
            lines += explain.finding(result.outcome, self._name, check, tally.found[check])
        self._settings.say("\n".join(lines))

    def replay(self, text: str) -> None:
        """Run one plan, with the processes' output."""
        try:
            plan, digest = Plan.parse(text)
        except ValueError as error:
            raise SimulationError(f"{explain.REPLAY}: {error}") from None
        outcome = self._test.run(plan, echo=True)
        notes = []
        if digest and digest != outcome.digest:
            notes.append(
                "This run differs from the recorded one. If your code and kvstore are unchanged,"
                " the code iterates over a set, or depends on something outside the simulation."
            )
        if outcome.error is not None:
            failure.report(outcome, self._name, ["This is a replay.", *notes])
        if doubt := outcome.verdict.doubt:
            raise InDoubt(explain.doubt(outcome, self._name, doubt.checks, 1))
        self._tally.add(Result.of(outcome))
        if idle := self._tally.idle():
            notes.append(f"The program achieved nothing: {idle}.")
        passed = f"This was only a replay of seed {plan.seed}, and it has passed."
        self._print_summary(
            [
                f"{passed} {explain.hits(outcome)}",
                *notes,
                f"To run all seeds, unset {explain.REPLAY}.",
            ]
        )
