"""A long search shows its progress, and an interrupted one says how far it came."""

import itertools
import os
import re
import signal
import subprocess
import sys

import pytest

from kvstore.cluster.processes.launch import wait_until
from kvstore.testing import simulate
from kvstore.testing.simulation import progress
from kvstore.testing.simulation.settings import Settings, using

STUCK_IN_THE_FOURTH_SEED = """
import asyncio, itertools, pathlib
from kvstore.testing import simulate

runs = itertools.count(1)

@simulate(seeds=10, timeout_s=1e9)
async def test_long(sim):
    await sim.async_client().put("a", "1")
    if next(runs) == 4:
        pathlib.Path("stuck").touch()
        await asyncio.sleep(1e8)
"""
LOGS_EVERY_SEED = """
from kvstore.testing import simulate
from kvstore.testing.simulation import progress

def test_before():
    pass

@simulate(seeds=3)
async def test_long(sim):
    await sim.async_client().put("a", "1")

progress.LOG_EVERY_S = 0
"""


async def puts(sim):
    await sim.async_client().put("a", "1")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("number", "jobs", "code"),
    [(signal.SIGINT, 0, 2), (signal.SIGINT, 1, 2), (signal.SIGTERM, 0, -signal.SIGTERM)],
)
def test_an_interrupted_search_says_how_many_seeds_passed(pytester, number, jobs, code):
    pytester.makepyfile(test_it=STUCK_IN_THE_FOURTH_SEED)
    with subprocess.Popen(
        [sys.executable, "-m", "pytest", f"-n{jobs}"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a job ignores it
    ) as process:
        try:
            wait_until((pytester.path / "stuck").exists, 120, "the fourth seed runs")
            os.killpg(process.pid, number)
            lines = process.communicate(timeout=120)[0].splitlines()
        finally:
            process.kill()
    assert "test_it.py::test_long: interrupted. 3 seeds passed (1 to 3)." in lines
    assert process.returncode == code


def test_an_interrupt_during_shrinking_names_the_seed_that_failed():
    runs, lines = itertools.count(1), []

    async def test(sim):
        await puts(sim)
        if error := {2: KeyError, 3: KeyboardInterrupt}.get(next(runs)):
            raise error

    with using(Settings(log=lines.append)), pytest.raises(KeyboardInterrupt):
        simulate(seeds=5)(test)()
    failed = "Seed 2 failed with KeyError(). To replay it, set KVSTORE_REPLAY=2."
    assert lines == [f"interrupted. 1 seed passed (1). {failed}"]


@pytest.mark.parametrize("own", [signal.SIG_DFL, signal.SIG_IGN, print])
def test_a_search_takes_sigterm_only_if_nobody_handles_it_and_gives_it_back(own):
    seen = []

    async def test(sim):
        await puts(sim)
        seen.append(signal.getsignal(signal.SIGTERM))

    before = signal.signal(signal.SIGTERM, own)
    try:
        simulate(seeds=1)(test)()
    finally:
        after = signal.signal(signal.SIGTERM, before)
    assert after is own
    assert (seen == [own]) == (own is not signal.SIG_DFL)


def test_a_log_gets_one_line_for_each_period_and_none_in_the_first(monkeypatch):
    seconds, lines = itertools.count(), []
    monkeypatch.setattr(progress, "monotonic", lambda: next(seconds))
    search = progress.Progress(Settings(log=lines.append))
    for seed in range(1, 70):
        search.show(str(seed))
    assert lines == ["30, 30 s", "60, 60 s"]


@pytest.mark.medium
@pytest.mark.parametrize("option", ["-q", "-v", "-s", "-n1"])
def test_progress_in_a_log_has_lines_of_its_own(pytester, option):
    pytester.makepyfile(test_it=LOGS_EVERY_SEED)
    result = pytester.runpytest_subprocess(option)
    result.assert_outcomes(passed=2)
    lines = [line for line in result.outlines + result.errlines if "/3 seeds" in line]
    assert [re.sub(r", \d+ s$", "", line) for line in lines] == [
        f"test_it.py::test_long: {passed}/3 seeds passed" for passed in (1, 2)
    ]
