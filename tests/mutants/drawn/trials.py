"""A pytest plugin that tries mutants instead of running the collected tests once.

Each mutant gets a fork of the process that has collected the tests, and only the tests that reach
its statement. `mutmut run` would collect again for each, and run all that reach its function.
A process that a test starts has no mutant, so that test may miss what it would catch in a file.
"""

import contextlib
import importlib
import multiprocessing
import os
import resource
import signal
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import coverage
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from tests.mutants.drawn.mutants import Mutant
from tests.mutants.drawn.planting import LoadedFunctions

BLOCKED_S = 30
"""A test that waits this much longer than it did without the mutant is taken to hang."""
LONGEST_TEST_S = 300
MEMORY_BYTES = 2 << 30
_OWN_ERROR = 70


class TrialError(Exception):
    """The mutants could not be tried, so there is no share to report."""


def try_mutants(
    mutants: Sequence[Mutant], tests: Sequence[str], budget_s: float, caught_file: Path | None
) -> int:
    """Print the survivors, and return their number."""
    survivors = []

    def report(mutant: Mutant, caught: bool, detail: str) -> None:
        if not caught:
            survivors.append(mutant)
            print(f"{mutant}\n  survived: {detail}\n", end="", flush=True)
        elif caught_file:
            with caught_file.open("a") as file:
                file.write(f"{mutant.key}\t{detail}\n")

    with tempfile.TemporaryDirectory(prefix="mutants-") as scratch:
        options = ["-qq", "-m", "not medium and not long", f"--basetemp={scratch}/tests"]
        # Hypothesis is imported before pytest could rewrite its assertions.
        options += ["-W", "ignore::pytest.PytestAssertRewriteWarning", "-p", "no:cacheprovider"]
        code = pytest.main([*options, *tests], [_Trials(mutants, report, Path(scratch), budget_s)])
    if code:
        raise TrialError(f"{' '.join(tests)} must have short tests that pass without a mutant")
    return len(survivors)


@dataclass
class _Test:
    item: pytest.Item
    cpu_s: float
    wall_s: float
    lines: dict[Path, set[int]]
    tried: Counter[object] = field(default_factory=Counter)
    caught: Counter[object] = field(default_factory=Counter)

    def reaches(self, mutant: Mutant) -> bool:
        return not self.lines[mutant.path].isdisjoint(mutant.statement)

    def catches_per_second(self, mutant: Mutant) -> float:
        """Estimate it from the earlier mutants of the same file, and then of the same function."""
        chance = 0.3
        for scope in _scopes(mutant):
            chance = (self.caught[scope] + chance) / (self.tried[scope] + 1)
        return chance / self.cpu_s


def _scopes(mutant: Mutant) -> list[object]:
    return [mutant.path, (mutant.path, mutant.function)]


class _Trials:
    """Calls `report` with each mutant, whether it was caught, and by which test or why not."""

    def __init__(
        self,
        mutants: Sequence[Mutant],
        report: Callable[[Mutant, bool, str], None],
        scratch: Path,
        budget_s: float,
    ) -> None:
        self._mutants, self._report = mutants, report
        self._scratch, self._budget_s = scratch, budget_s
        self._root = Path.cwd()
        self._paths = {mutant.path for mutant in mutants}

    def pytest_sessionstart(self) -> None:
        phases = [Phase.explicit, Phase.generate]  # nobody reads a shrunk example
        settings.register_profile("mutants", settings(), phases=phases, report_multiple_bugs=False)
        settings.load_profile("mutants")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        if session.testsfailed or not session.items:
            return None  # pytest reports why
        for path in self._paths:
            importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
        # Hypothesis reads all imported modules for its first example. Spare each fork that.
        given(st.text(), st.integers())(lambda text, number: None)()
        self._functions = LoadedFunctions(self._root)
        tests = [self._measured(item) for item in session.items]
        for mutant in self._mutants:
            self._try(mutant, [test for test in tests if test.reaches(mutant)])
        return True

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> None:
        """End the fork at the first failure, before pytest formats it."""
        if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            os._exit(1)

    def _measured(self, item: pytest.Item) -> _Test:
        passed, results = self._in_fork(partial(self._measure, item))
        if not passed:
            pytest.exit(f"{item.nodeid} fails without a mutant, when it runs alone", 1)
        return _Test(item, *results[0])

    def _measure(self, item: pytest.Item) -> Iterator[object]:
        files = {path: str(self._root / path) for path in self._paths}
        tracer = coverage.Coverage(data_file=None, config_file=False, include=list(files.values()))
        tracer.set_option("run:disable_warnings", ["no-data-collected"])
        signal.alarm(LONGEST_TEST_S)
        with tracer.collect():
            cpu_s, wall_s = time.process_time(), time.monotonic()
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
            cpu_s, wall_s = time.process_time() - cpu_s, time.monotonic() - wall_s
        data = tracer.get_data()
        yield cpu_s, wall_s, {path: set(data.lines(file) or ()) for path, file in files.items()}

    def _try(self, mutant: Mutant, tests: list[_Test]) -> None:
        if not tests:
            self._report(mutant, False, "no test reaches it")
            return
        tests.sort(key=lambda test: test.catches_per_second(mutant), reverse=True)
        passed, begun = self._in_fork(partial(self._run, mutant, tests))
        if passed:
            self._report(
                mutant, False, f"passed {len(begun)} of the {len(tests)} tests that reach it"
            )
            return
        for test in tests[: len(begun)]:
            test.tried.update(_scopes(mutant))
        catcher = tests[begun[-1]]
        catcher.caught.update(_scopes(mutant))
        self._report(mutant, True, catcher.item.nodeid)

    def _run(self, mutant: Mutant, tests: list[_Test]) -> Iterator[int]:
        """Yield the position of each test before it begins."""
        self._functions.plant(mutant)
        following = [*(test.item for test in tests[1:]), None]
        for position, test in enumerate(tests):
            yield position
            # Both signals end the process. CPU time tells an endless loop from a busy machine.
            signal.setitimer(signal.ITIMER_PROF, 1 + 4 * test.cpu_s)
            signal.setitimer(signal.ITIMER_REAL, BLOCKED_S + 10 * test.wall_s)
            test.item.ihook.pytest_runtest_protocol(item=test.item, nextitem=following[position])
            if time.process_time() > self._budget_s:
                return

    def _in_fork(self, work: Callable[[], Iterator[object]]) -> tuple[bool, list]:
        """Return whether `work` came to its end, and what it yielded."""
        receiver, sender = multiprocessing.Pipe(duplex=False)
        if not (pid := os.fork()):
            try:
                self._confine()
                for result in work():
                    sender.send(result)
                os._exit(0)
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(_OWN_ERROR)
        sender.close()
        results = []
        try:
            with receiver, contextlib.suppress(EOFError):
                while True:
                    results.append(receiver.recv())
        finally:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(pid, signal.SIGKILL)  # also what a failed test left running
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if code == _OWN_ERROR:
            pytest.exit(f"could not try {work.args[0]}", 1)
        return code == 0, results

    def _confine(self) -> None:
        os.setpgid(0, 0)
        os.chdir(self._scratch)  # a mutant may write or delete at a relative path
        os.environ["PYTHONPATH"] = str(self._root)
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))

    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        """Print no dots."""
        return "", "", ""
