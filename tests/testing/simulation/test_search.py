"""A search says what it has tried, reaches rare states, and fits into daily use with pytest."""

import asyncio
import contextlib
import ctypes
import itertools
import json
import os
import pty
import re
import subprocess
import sys
import time

import pytest

from kvstore.client import AsyncClient, Client, ClientError
from kvstore.system import process_table
from kvstore.testing import simulate
from kvstore.testing.checks import verdict
from kvstore.testing.simulation.settings import Settings, using
from tests.testing.simulation import misuse, programs
from tests.testing.simulation.once import failure, simulated

COUNTER = """
import asyncio, os
from kvstore.client import AsyncClient, ClientError
from kvstore.testing import simulate

EDIT = os.environ.get("EDIT")

async def count():
    await asyncio.sleep(30 if EDIT == "moved" else 0)
    async with AsyncClient(timeout_s=2) as etcd:
        for step in range(1, 21):
            while True:
                try:
                    await etcd.put("n", str(step if EDIT else int(await etcd.value("n") or 0) + 1))
                    break
                except ClientError:
                    await asyncio.sleep(0.1)
            await asyncio.sleep(0.2)

@simulate(seeds=3)
async def test_count(sim):
    counter = sim.spawn("counter", count)
    await sim.chaos(seconds=3, faults=["lose-answer"])
    await counter
    assert await sim.async_client().value("n") == "20"
"""


def search(scenario, seeds, **settings):
    """Return what a search says, whether it passes or fails."""
    with using(Settings(**settings)) as used:
        try:
            simulate(seeds=seeds)(scenario)()
        except AssertionError as error:
            return "\n".join([f"FAILED: {error}", *getattr(error, "__notes__", ())])
    return used.summaries[0]


@pytest.fixture
def run_pytest(pytester, monkeypatch):
    pytester.makepyfile(test_it=COUNTER)

    def run(*words, **variables):
        with monkeypatch.context() as patch:
            for name, value in variables.items():
                patch.setenv(name, value)
            return pytester.runpytest_subprocess("-W", "error", *words)

    return run


@pytest.mark.medium
def test_a_pass_says_what_was_tried_and_achieved():
    async def scenario(sim):
        sim.spawn("confused", misuse.forever, lambda _: sim.async_client().put("a", lease=1))
        await programs.billing(sim, "none", 3)

    text = search(scenario, 3)
    assert re.match(r"3 seeds passed \(1 to \d\)", text)
    assert re.search(r"\nfaults: [a-z-]+ \d+", text)
    numbers = re.search(
        r"calls: (\d+) succeeded, (\d+) failed; writes: (\d+); locks .* (\d+)", text
    )
    assert all(map(int, numbers.groups()))
    assert "no call succeeded in: confused\nfindings: none\naimed faults: " in text


@pytest.mark.medium
@pytest.mark.parametrize(
    ("how", "said"),
    [
        ("calls", 'none of its calls succeeded; .* Put calls failed with ".*lease not found"'),
        ("writes", 'none of its writes succeeded; .* Put calls failed with ".*lease not found"'),
        ("lock", 'it never got the lock "billing"'),
    ],
)
def test_a_program_that_never_achieves_anything_fails(how, said):
    async def worker():
        async def work(_):
            if how == "writes":
                await etcd.get("a")
            if how != "lock":
                await etcd.put("workers/me", "up", lease=12345)
            async with etcd.lock("billing", ttl=3) as lock:
                await lock.put("last", "1")

        async with AsyncClient(timeout_s=2) as etcd:
            await misuse.forever(work)

    async def scenario(sim):
        await sim.async_client().put("billing/currency", "EUR")
        sim.spawn("w", worker)
        await sim.chaos(seconds=3, faults=["pause-copy"])

    assert re.match(f"FAILED: the program achieved nothing in 2 seeds: {said}", search(scenario, 2))


def test_a_write_whose_compare_is_never_true_is_not_a_failed_one():
    async def scenario(sim):
        etcd = sim.async_client()
        await etcd.put("a", "1")
        sim.spawn("w", misuse.forever, lambda _: etcd.compare_and_swap("a", "0", "2"))
        await asyncio.sleep(1)
        with sim.fail("no-leader"):
            await asyncio.sleep(1)

    assert "; writes: 0;" in search(scenario, [1])


def test_a_failure_without_a_fault_after_other_seeds_points_to_what_they_share(tmp_path):
    async def scenario(sim):
        assert not (tmp_path / "left").exists()
        (tmp_path / "left").touch()
        with sim.fail("no-leader", count=1):
            await sim.async_client().get("a")

    assert "Earlier seeds have passed, and may have left state" in search(scenario, 2)


def test_the_timeline_has_a_forgotten_exception_when_it_was_raised():
    async def worker():
        async def boom():
            await asyncio.sleep(1)
            raise KeyError("forgotten")

        return [asyncio.create_task(boom()), await asyncio.sleep(5)]

    async def body(sim):
        await sim.spawn("w", worker)

    assert re.search(r" 1\.\d+ s  w +failed with KeyError", failure(body)[1])


def test_a_fault_that_has_used_up_its_count_is_felt():
    async def scenario(sim):
        sim.lose_answer(count=1)
        sim.spawn("w", misuse.producer)
        await asyncio.sleep(5)

    assert search(scenario, [1]).startswith("1 seed passed")


def test_a_fault_after_the_last_call_counts_only_if_the_test_has_chosen_it():
    def scenario_with(fault):
        async def scenario(sim):
            async def work():
                await sim.async_client().put("a", "1")
                await asyncio.sleep(100)

            sim.spawn("w", work)
            await asyncio.sleep(1)
            await fault(sim)

        return scenario

    async def chosen(sim):
        sim.pause("w").heal()

    assert search(scenario_with(chosen), [1]).startswith("1 seed passed")
    drawn = scenario_with(lambda sim: sim.chaos(seconds=2, faults=["pause-copy"]))
    assert search(drawn, [1]).startswith("FAILED: no fault touched the program")


@pytest.mark.parametrize("options", [{}, {"strict": True}, {"deny": ["warnings"]}])
def test_a_test_that_asks_for_no_fault_sees_a_ttl_run_out(options, capsys):
    async def web():
        async with AsyncClient() as etcd:
            await etcd.put("session", "open", ttl=60)
            await asyncio.Event().wait()

    @simulate(seeds=1, **options)
    async def test(sim):
        sim.spawn("web", web)
        await asyncio.sleep(59)
        assert await sim.async_client().value("session") == "open"
        await asyncio.sleep(4)
        assert await sim.async_client().value("session") is None

    test()
    assert capsys.readouterr().out.startswith("1 seed passed (1).\nfaults: none were asked for\n")


def test_a_test_without_faults_fails_if_it_ends_before_any_call():
    async def scenario(sim):
        sim.spawn("w", asyncio.sleep, 10)

    assert search(scenario, 2).endswith("nothing in 2 seeds: no process called the cluster")


def test_a_test_without_faults_fails_if_a_check_has_crashed(monkeypatch):
    async def scenario(sim):
        await sim.async_client().put("a", "1")

    monkeypatch.setattr(verdict, "_apply", lambda *_, **__: 1 / 0)
    assert re.match("FAILED: seed 1 proves too little: .* has crashed", search(scenario, 1))


def test_chaos_that_is_never_awaited_is_not_a_test_without_faults():
    async def scenario(sim):
        await sim.async_client().put("a", "1")
        sim.chaos().close()

    assert "none was injected while it ran; await sim.chaos()" in search(scenario, [1])


def test_seeds_without_faults_do_not_count_once_another_seed_asks_for_one():
    runs = itertools.count(1)

    async def scenario(sim):
        await sim.async_client().put("a", "1")
        if next(runs) == 2:
            sim.lose_answer()

    assert search(scenario, 3).startswith("FAILED: no fault touched the program in 10 seeds")


def test_the_timeline_shows_early_writes_of_the_keys_that_a_failure_is_about():
    async def seller(name):
        async with AsyncClient() as etcd:
            await etcd.put("seats/12A", name)
            await etcd.put("orders/7", name)
            await misuse.forever(lambda _: etcd.put(f"alive/{name}"), 0.1)

    async def body(sim):
        for name in ("ada", "bob"):
            sim.spawn(name, seller, name)
        await asyncio.sleep(4)
        assert (await sim.async_client().entry("seats/12A")).version == 1, "see orders/7"

    _, text = failure(body)
    for name in ("ada", "bob"):
        assert re.search(f'{name} +writes "seats/12A" = "{name}"', text)
        assert re.search(f'{name} +writes "orders/7"', text)


@pytest.mark.medium
def test_each_seed_has_other_kinds_of_faults():
    async def scenario(sim):
        sim.spawn("w", misuse.producer)
        await sim.chaos(
            seconds=60, without=["kill", "restart", "partition", "cut", "slow", "pause"]
        )

    lines = (re.search("faults: (.*)", search(scenario, [seed]))[1] for seed in range(1, 5))
    kinds = [frozenset(re.findall("[a-z-]+", line)) for line in lines]
    assert len(set(kinds)) > 2
    assert min(map(len, kinds)) < len(frozenset.union(*kinds)) - 1


@pytest.mark.medium
def test_timers_swap_order_only_if_real_ones_could():
    async def body(sim):
        order = []

        async def sleep(name, *lengths):
            for length in lengths:
                await asyncio.sleep(length)
            order.append(name)

        await asyncio.gather(
            sleep("a", 0.1, 0.2), sleep("b", 0.2, 0.1), sleep("c", 1), sleep("d", 1)
        )
        return "".join(order)

    assert set(simulated(body, seeds=range(1, 13))) == {"abcd", "bacd"}


@pytest.mark.medium
@pytest.mark.parametrize("blocking", [False, True])
def test_a_holder_freezes_between_its_look_at_lost_and_the_next_statement(blocking):
    def blocking_archiver(archive):
        with Client(timeout_s=2) as etcd:
            while True:
                with contextlib.suppress(ClientError), etcd.lock("archive", ttl=3) as lock:
                    token = lock.get(lock.key).header.revision
                    time.sleep(0.2)
                    if not lock.lost:
                        archive.append(token)

    async def scenario(sim):
        archive = [0]
        for name in ("w1", "w2"):
            program = (blocking_archiver,) if blocking else (programs.archiver, True)
            sim.spawn(name, *program, archive)
        await sim.chaos(seconds=2, faults=["pause-holder"])
        assert archive == sorted(archive)

    text = search(scenario, 100)
    assert re.search(r'pause-holder w\d holding "archive/\w+" .* at \w+\.py:\d+', text)
    assert "does not repeat" not in text


@pytest.mark.long
def test_a_crash_late_in_a_chain_is_followed_by_a_lost_answer_by_default():
    async def scenario(sim):
        await programs.provisioning(sim, bug=True)

    assert re.search(r"fails with [23] faults: kill-copy .*, lose-answer", search(scenario, 300))


@pytest.mark.medium
def test_several_processes_pass_the_same_seeds_and_report_the_same_failure():
    def scenario_with(bug):
        async def scenario(sim):
            await programs.billing(sim, bug, 3)

        return scenario

    before = process_table.descendants(os.getpid())
    for bug in ("none", "retry"):
        texts = (
            search(scenario_with(bug), 4 if bug == "none" else 50, processes=n) for n in (1, 3)
        )
        one, three = (re.sub(r"report: .*", "", text) for text in texts)
        assert (one, one.startswith("FAILED")) == (three, bug == "retry")
    assert process_table.descendants(os.getpid()) == before


@pytest.mark.medium
def test_a_process_that_dies_or_fails_alone_is_named():
    parent, libc = os.getpid(), ctypes.CDLL(None)

    def scenario_that(dies):
        async def scenario(sim):
            if libc.getpid() != parent:
                if dies:
                    libc._exit(1)
                raise KeyError("shared")

        return scenario

    assert "seed 1 could not run it: it has died" in search(scenario_that(True), 2, processes=2)
    assert "in another process, but passes" in search(scenario_that(False), 2, processes=2)


@pytest.mark.medium
def test_a_failure_is_saved_and_tried_first_until_it_passes(run_pytest):
    replay = re.search(r"KVSTORE_REPLAY=(\S+)", run_pytest().stdout.str())[1]
    again = run_pytest("--simulate-start=1000").stdout.str()
    assert "was saved by the last run" in again
    assert f"KVSTORE_REPLAY={replay}" in again
    assert "The saved failure of seed" in run_pytest(EDIT="fixed").stdout.str()
    assert "saved failure" not in run_pytest(EDIT="fixed").stdout.str()


@pytest.mark.medium
def test_the_report_goes_into_the_temporary_folder_of_pytest(run_pytest, tmp_path):
    text = run_pytest(f"--basetemp={tmp_path / 'base'}", TMPDIR=str(tmp_path)).stdout.str()
    [report] = tmp_path.rglob("report.html")
    assert report.is_relative_to(tmp_path / "base")
    assert f"report: {report}" in text


@pytest.mark.medium
def test_a_replay_says_that_it_is_one_and_whether_its_faults_still_hit(run_pytest):
    replay = re.search(r"KVSTORE_REPLAY=(\S+)", run_pytest().stdout.str())[1]
    fixed = run_pytest(EDIT="fixed", KVSTORE_REPLAY=replay).stdout.str()
    assert re.search("only a replay of seed .* touched the program: lose-answer", fixed)
    assert "it proves nothing" in run_pytest(EDIT="moved", KVSTORE_REPLAY=replay).stdout.str()


@pytest.mark.medium
def test_options_set_the_seeds_the_time_and_the_processes(run_pytest):
    options = ["--simulate-seeds=5", "--simulate-start=random", "--simulate-jobs=2", "-n1"]
    text = run_pytest(*options, "-pno:cacheprovider", EDIT="fixed").stdout.str()
    first = re.search(r"--simulate-start=(\d+)", text)[1]
    assert f"5 seeds passed ({first} to " in text
    assert "1 seed passed (1)" in run_pytest("--simulate-seconds=0.001", EDIT="fixed").stdout.str()
    assert "expected a whole number from 1" in run_pytest("--simulate-seeds=0").stderr.str()


@pytest.mark.medium
@pytest.mark.parametrize(
    "command",
    [
        "pytest --cov=. --cov-report=",
        "pytest --cov=. --cov-report= --cov-branch -n1",
        "coverage run --source=. -m pytest",
    ],
)
def test_coverage_counts_what_the_forked_processes_have_run(pytester, command):
    pytester.makepyfile(test_it=COUNTER)

    def covered(jobs):
        options = ["-Werror", "--simulate-seeds=2", f"--simulate-jobs={jobs}"]
        words = [sys.executable, "-m", *command.split(), *options]
        subprocess.run(words, env=os.environ | {"EDIT": "fixed"}, check=True)
        subprocess.run([sys.executable, "-m", "coverage", "json"], check=True)
        return json.loads((pytester.path / "coverage.json").read_text())["files"]["test_it.py"]

    assert covered(jobs=2) == covered(jobs=1)


@pytest.mark.medium
def test_a_long_search_shows_its_progress_on_a_terminal(pytester):
    pytester.makepyfile(test_it=COUNTER)
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "pytest", "--simulate-seconds=600"]
    variables = os.environ | {"EDIT": "fixed", "TERM": "xterm", "COLUMNS": "100"}
    with subprocess.Popen(command, stdout=theirs, stderr=theirs, env=variables) as process:
        os.close(theirs)
        try:
            shown = b""
            while not re.search(rb" \d+ seeds passed, \d+ s\x1b\[K\x08", shown):
                shown += os.read(ours, 4096)
        finally:
            process.kill()
            os.close(ours)
    assert b"test_it.py" in shown
