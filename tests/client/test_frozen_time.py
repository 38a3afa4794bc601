"""The clients run on real time in a program that uses freezegun or time-machine."""

import asyncio
import itertools
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kvstore.client import timeouts
from kvstore.cluster.processes.launch import free_ports
from tests.client.frozen import DATES, HANG_S

ROOT = Path(__file__).parents[2]
EPOCH, PAST, FUTURE = DATES
LIBRARIES = ("freezegun", "time-machine")


def run_frozen(etcd, cases):
    """Run one program for each case. They mostly wait, so they run side by side."""
    etcd.delay(2 * HANG_S, prefix="slow/")
    command = [sys.executable, "-m", "tests.client.frozen", etcd.endpoints[0]]
    command.append(f"127.0.0.1:{free_ports(1)[0]}")

    def run(case):
        done = subprocess.run([*command, *case], cwd=ROOT, capture_output=True, text=True)
        assert (done.stdout, done.returncode) == ("done\n", 0), f"{case}\n{done.stderr}"
        assert "Traceback" not in done.stderr, f"{case}\n{done.stderr}"

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(run, cases))


@pytest.mark.medium
@pytest.mark.etcd(call_faults=True)
@pytest.mark.parametrize("library", LIBRARIES)
def test_calls_timeouts_renewals_and_recipes_work_while_time_is_frozen(etcd, library):
    cases = [(EPOCH,), (FUTURE, "--early"), (PAST, "--tick", "--move")]
    run_frozen(etcd, [(library, *case) for case in cases])


@pytest.mark.long
@pytest.mark.etcd(call_faults=True)
@pytest.mark.parametrize("library", LIBRARIES)
def test_they_work_however_and_whenever_time_is_frozen(etcd, library):
    choices = itertools.product(*([(), (flag,)] for flag in ("--tick", "--early", "--move")))
    cases = zip(itertools.cycle(DATES), choices)
    run_frozen(etcd, [(library, date, *itertools.chain(*flags)) for date, flags in cases])


@pytest.mark.parametrize("jump_s", [0, 1e9])
def test_a_timeout_of_asyncio_takes_real_time_even_if_the_loops_clock_jumps(monkeypatch, jump_s):
    real = time.monotonic

    async def main():
        began, loop = real(), asyncio.get_running_loop()
        loop.call_soon(monkeypatch.setattr, time, "monotonic", lambda: began + jump_s)
        if not jump_s:
            await asyncio.sleep(0)
        await timeouts.sleep(0.05)
        return real() - began

    assert asyncio.run(main()) >= 0.05
