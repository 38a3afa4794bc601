"""The fixtures and `simulate` work in tests that use freezegun or time-machine.

Each case runs in a process of its own, so that no other test runs with freezegun loaded.
"""

import subprocess
import sys

import pytest

from kvstore.cluster.processes.launch import run_within

FREEZE = {
    "freezegun": "import freezegun\nfreeze = lambda date: freezegun.freeze_time(date)",
    "time-machine": (
        "import time_machine\nfreeze = lambda date: time_machine.travel(date, tick=False)"
    ),
}
PAST, FUTURE = "2001-02-03", "2091-02-03"

FIXTURES = """
import asyncio, subprocess, time
import pytest

@pytest.fixture(scope="session", autouse=True)
def frozen():
    with freeze(DATE) as frozen:
        yield frozen

@pytest.mark.etcd(tls="mutual", users={"app": "pw"}, call_faults=True)
def test_faults(etcd_cluster, frozen):
    from kvstore.cluster.faults.injection import FaultMissed
    from kvstore.cluster.processes.launch import NotInTime, run_within

    cluster, now = etcd_cluster, time.time()
    client = cluster.client(user="app", timeout_s=60)
    with cluster.delay(0.1, prefix="k"):
        client.put("k", "1")
    old = cluster.leader()
    with cluster.slow(old, 0.01):
        assert client.value("k") == "1"
    with cluster.partitioned([old]):
        assert cluster.leader() != old
    assert time.time() == now
    frozen.move_to(OTHER_DATE)
    assert cluster.stop(old) == 0
    with cluster.paused(cluster.leader()), pytest.raises(NotInTime):
        cluster.leader(timeout_s=0.5)
    cluster.start(old)
    with pytest.raises(FaultMissed), cluster.fail("no-leader", prefix="unused/") as fault:
        fault.wait(0.1)
    with pytest.raises(subprocess.TimeoutExpired):
        run_within(["sleep", "600"], 0.1, {})

    async def read():
        async with cluster.async_client(timeout_s=60) as client:
            return await client.value("k")

    assert asyncio.run(read()) == "1"

@pytest.mark.parametrize("turn", [1, 2])
def test_shared(shared_etcd, turn):
    assert shared_etcd.client(timeout_s=60).compare_and_swap("k", None, "1")
"""

SIMULATION = """
import datetime, threading, time
import pytest
from kvstore.client import Client
from kvstore.testing import simulate

def program():
    with Client(timeout_s=60) as client, client.lock("lock", ttl=5) as lock:
        time.sleep(20)
        with (changed := threading.Condition()):
            changed.wait_for(lambda: False, 3)
        lock.put("k", "1")
    now = datetime.datetime.now()
    return time.time(), time.monotonic(), str(now), str(datetime.date.today()), time.strftime("%F")

def run(function):
    results = []

    @simulate(seeds=[1])
    async def test(sim):
        with sim.fail("no-leader", count=1):
            results.append(await sim.spawn("program", function))

    test()
    return results

def test_outside():
    expected = run(program)
    for date in (DATE, OTHER_DATE):
        with freeze(date):
            before = time.time()
            assert run(program) == expected
            assert time.time() == before

def test_inside():
    if "freezegun" in globals():
        assert {result[3] for result in run(freeze(DATE)(program))} == {DATE}
    else:
        with pytest.raises(Exception, match="put its decorator above @simulate"):
            run(freeze(DATE)(program))
"""


def run_tests(pytester, source, library, date):
    other = FUTURE if date == PAST else PAST
    pytester.makepyfile(f"DATE, OTHER_DATE = {date!r}, {other!r}\n{FREEZE[library]}\n{source}")
    return pytester.runpytest_subprocess("-p", "no:hypothesispytest", timeout=300)


@pytest.mark.parametrize(
    ("library", "date"),
    [
        pytest.param("freezegun", FUTURE, marks=pytest.mark.medium),
        pytest.param("time-machine", PAST, marks=pytest.mark.medium),
        pytest.param("freezegun", PAST, marks=pytest.mark.long),
        pytest.param("time-machine", FUTURE, marks=pytest.mark.long),
    ],
)
def test_fixtures_start_inject_faults_and_end_while_time_is_frozen(pytester, library, date):
    run_tests(pytester, FIXTURES, library, date).assert_outcomes(passed=3)


@pytest.mark.medium
@pytest.mark.parametrize("library", FREEZE)
def test_a_simulation_keeps_its_own_clock_and_its_seeds_give_the_same_runs(pytester, library):
    run_tests(pytester, SIMULATION, library, PAST).assert_outcomes(passed=2)


@pytest.mark.medium
def test_a_command_with_a_timeout_gets_its_input_and_returns_its_output():
    source = "import sys; print(input()); sys.exit('failed')"
    done = run_within([sys.executable, "-c", source], 60, {}, "text")
    assert (done.returncode, done.stdout, done.stderr) == (1, "text\n", "failed\n")
    with pytest.raises(subprocess.TimeoutExpired):
        run_within([sys.executable, "-c", "import time; time.sleep(600)"], 0.1, {})


@pytest.mark.medium
@pytest.mark.parametrize("before", ["", "import kvstore.tls.certificates"])
def test_certificates_can_be_made_after_the_first_was_made_under_freezegun(before):
    program = f"""
import datetime, freezegun
{before}

def sign():
    from kvstore.tls.certificates import Authority, valid_until
    authority = Authority.create("a", datetime.datetime.now(datetime.UTC))
    return valid_until(authority.pair.certificate)

with freezegun.freeze_time("{PAST}"):
    assert sign().year == 2011 == datetime.datetime.now().year + 10
assert type(sign()) is datetime.datetime
"""
    subprocess.run([sys.executable, "-c", program], check=True)
