"""A server that hangs never passes, and a user's program is not blamed for it."""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

from jepsen.rounds.final_checks import recovery
from jepsen.rounds.recorder import Recorder
from jepsen.rounds.throttle import Throttle
from jepsen.runner import Plan, Result, run
from jepsen.verdict import Verdict
from kvstore.cluster.members import membership
from kvstore.cluster.recording.records import Fault, Validity
from kvstore.nemesis import driver
from kvstore.nemesis.driver import Nemesis, Timed
from kvstore.nemesis.faults import changes, fair_time, members, processes
from kvstore.nemesis.faults.changes import ChangeStuck
from kvstore.nemesis.progress import LinesOnly
from kvstore.nemesis.real_scene import Anomaly
from kvstore.nemesis.scene import Wait
from kvstore.system import process_table, procfs
from kvstore.testing import Cluster, NotInTime, wait_until
from tests.harness.chaos import chaos_here
from tests.harness.faults import as_fault, begun, lend, prepared

pytestmark = pytest.mark.medium

DEADLINE_S = 60.0
IGNORES_SIGTERM = (
    "import signal\n"
    "signal.signal(signal.SIGTERM, signal.SIG_IGN)\n"
    "print('ready', flush=True)\n"
    "signal.pause()\n"
)


def never_completes(*_: object) -> None:
    raise NotInTime("the change never completes")


def run_in_order(directory: Path, size: int, *faults: str) -> Result:
    plan = Plan(
        1, ("register",), faults, size, fault_s=0.1, pause_s=0.1, directory=directory, in_order=True
    )
    return run(plan, lambda line: None)


def verdict_on_faults(result: Result) -> Verdict:
    (verdict,) = (each for each in result.verdicts if each.checker == "faults")
    return verdict


def hang(scene):
    """Freeze a member for good."""
    scene.cluster.pause(scene.pick())
    yield scene.counted(1)


def nemesis_of(cluster: Cluster) -> Nemesis:
    return Nemesis(cluster, Recorder(), LinesOnly(lambda line: None))


def test_a_change_that_a_whole_cluster_does_not_complete_in_time_is_invalid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(membership, "add", never_completes)
    monkeypatch.setattr(membership, "CHANGE_S", 0.0)
    verdict = verdict_on_faults(run_in_order(tmp_path, 1, "add-member"))
    assert verdict.validity is Validity.INVALID
    assert [finding.kind for finding in verdict.findings] == ["membership change stuck"]


def test_a_change_that_runs_out_of_time_on_a_starved_machine_is_unknown(tmp_path, monkeypatch):
    monkeypatch.setattr(membership, "add", never_completes)
    monkeypatch.setattr(membership, "CHANGE_S", 0.0)
    monkeypatch.setattr(Throttle, "is_starved", lambda _: True)
    assert verdict_on_faults(run_in_order(tmp_path, 1, "add-member")).validity is Validity.UNKNOWN


def test_a_change_that_fails_early_is_unknown_and_no_fault_follows_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(membership, "add", never_completes)
    result = run_in_order(tmp_path, 1, "add-member", "kill")
    assert result.validity is Validity.UNKNOWN
    assert verdict_on_faults(result).note == "add-member did not work: the change never completes"
    assert [each.name for each in result.records if isinstance(each, Fault)] == ["add-member"]


def test_a_change_that_fails_while_a_member_is_down_is_not_called_stuck(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(membership, "add", never_completes)
    monkeypatch.setattr(membership, "CHANGE_S", 0.0)
    with Cluster(1, tmp_path, links=False) as cluster, pytest.raises(NotInTime) as raised:
        begun("add-member", cluster)
    assert raised.type is NotInTime


def times_out(timeout_s: float) -> None:
    wait_until(lambda: False, timeout_s, "the change completes")


@pytest.fixture
def short_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "CHANGE_S", 0.1)
    monkeypatch.setattr(fair_time, "SAMPLE_S", 0.01)
    monkeypatch.setattr(changes, "SAMPLE_S", 0.01)


def test_a_change_gets_ten_times_as_long_while_the_members_wait_for_a_processor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, short_changes: None
) -> None:
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        monkeypatch.setattr(process_table, "is_busy", lambda pid: True)
        began = time.monotonic()
        with pytest.raises(ChangeStuck, match="the change completes; gave up after"):
            changes.complete(cluster, times_out)
        assert time.monotonic() - began >= 10 * membership.CHANGE_S


@pytest.mark.medium
def test_time_counts_less_on_an_overloaded_machine_that_lists_no_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(1, tmp_path, links=False) as cluster, monkeypatch.context() as lacking:
        cluster.start()
        lacking.setattr(procfs, "_read", lambda path: "")
        lacking.setattr(os, "getloadavg", lambda: (1e6, 0, 0))
        assert fair_time.FairTime(cluster)._weight() == fair_time.BUSY_WEIGHT


@pytest.mark.skipif(not procfs.mounted(), reason="it needs /proc")
def test_a_member_is_busy_even_if_its_main_thread_sleeps() -> None:
    # Hashing releases the interpreter's lock, so the main thread never waits for that.
    program = (
        "import hashlib, signal, sys, threading\n"
        "work = ('sha256', b'', b'', 1 << 30)\n"
        "sys.stdin.readline()\n"
        "threading.Thread(target=hashlib.pbkdf2_hmac, args=work).start()\n"
        "print(flush=True)\n"
        "signal.pause()\n"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", program], **pipes) as process:
        try:
            wait_until(lambda: not process_table.is_busy(process.pid), DEADLINE_S, "it is idle")
            process.stdin.close()
            process.stdout.readline()
            status = Path(f"/proc/{process.pid}/status")
            wait_until(
                lambda: "(sleeping)" in status.read_text() and process_table.is_busy(process.pid),
                DEADLINE_S,
                "only its second thread works",
            )
        finally:
            process.kill()


def test_a_change_is_not_stuck_while_another_fault_is_in_force(
    tmp_path: Path, short_changes: None
) -> None:
    waited_long = threading.Event()

    def obstacle(scene):
        yield scene.counted(1)
        waited_long.wait(DEADLINE_S)

    def change(scene):
        yield scene.counted(1)
        completes_at = time.monotonic() + 5 * membership.CHANGE_S

        def step(timeout_s: float) -> None:
            wait_until(lambda: time.monotonic() > completes_at, timeout_s, "it completes")

        try:
            changes.complete(scene.cluster, step)
        finally:
            waited_long.set()

    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        injector = nemesis_of(cluster)
        faults = [Timed(prepared(as_fault(each), cluster), 0.0) for each in (obstacle, change)]
        asyncio.run(injector.inject_together(faults))
    assert not injector.errors


def test_after_a_stuck_change_the_members_get_the_whole_time_to_recover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stuck(scene):
        scene.cluster.kill(0)
        scene.cluster.start(0, wait=False)
        yield Wait(0)
        raise ChangeStuck("the change never completes")

    async def get_stuck(cluster: Cluster) -> list[Anomaly]:
        injector = nemesis_of(cluster)
        await injector.inject(prepared(as_fault(stuck), cluster), 0.0)
        return await injector.recover()

    monkeypatch.setattr(driver, "REPAIR_S", 0.0)
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        assert asyncio.run(get_stuck(cluster)) == []


def test_a_fault_that_finds_no_leader_only_misses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An election can take long on a busy machine."""
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        monkeypatch.setattr(cluster, "leader", lambda timeout_s: never_completes())
        injector = nemesis_of(cluster)
        asyncio.run(injector.inject(prepared("kill-leader", cluster), 0.0))
    assert list(injector.errors) == ["kill-leader"]
    assert not injector.unfinished


def test_an_outage_after_a_fault_is_invalid_even_if_a_later_fault_mends_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def hang_and_mend(cluster: Cluster) -> list[Anomaly]:
        injector = nemesis_of(cluster)
        with monkeypatch.context() as patch:
            patch.setattr(driver, "RECOVERY_S", 0.0)
            await injector.inject(prepared(as_fault(hang), cluster), 0.0)
        await injector.inject(prepared("kill-all", cluster), 0.0)
        return await injector.recover()

    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        verdict = recovery(asyncio.run(hang_and_mend(cluster)))
    assert verdict.validity is Validity.INVALID
    (finding,) = verdict.findings
    assert finding.text.startswith("after hang, m0 did not serve within ")


def test_a_program_that_fails_after_an_outage_is_not_blamed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first_fault, second_fault = tmp_path / "first-fault", tmp_path / "second-fault"

    def hang_and_tell(scene):
        yield from hang(scene)
        (second_fault if first_fault.exists() else first_fault).touch()

    lend(monkeypatch, hang_and_tell, name="hang")
    monkeypatch.setattr(driver, "RECOVERY_S", 0.0)
    script = 'etcdctl put a b; until [ -e "$0" ]; do sleep 0.05; done; exit 1'
    options = ("--size=1", "--faults=hang", "--fault-seconds=0.1", "--pause-seconds=0.1")
    code, output = chaos_here(tmp_path / "run", *options, "--", "sh", "-c", script, second_fault)
    assert "Unknown: the cluster did not recover (after hang, " in output
    assert code == 3


def test_a_member_that_ignores_sigterm_is_a_finding_and_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processes, "EXIT_S", 0.1)
    program = (sys.executable, "-c", IGNORES_SIGTERM)
    with Cluster(1, tmp_path, program=program, links=False) as cluster:
        cluster.start(wait=False)
        member = cluster.members[0]
        wait_until(lambda: "ready" in member.log_tail(), DEADLINE_S, "it ignores SIGTERM")
        fault = begun("terminate", cluster)
        assert not member.running
    assert [each.text for each in fault.scene.anomalies] == ["m0 still ran 0.1 s after SIGTERM"]


def test_a_removed_member_that_never_ends_is_a_finding_and_is_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(members, "EXIT_S", 0.1)
    unlist = membership.unlist

    def unlist_and_hang(cluster: Cluster, number: int, timeout_s: float) -> None:
        cluster.members[number].signal(signal.SIGSTOP)
        unlist(cluster, number, timeout_s)

    monkeypatch.setattr(membership, "unlist", unlist_and_hang)
    with Cluster(2, tmp_path, links=False) as cluster:
        cluster.start()
        fault = begun("add-member", cluster, has_program=True)
        fault.end()
        assert not cluster.members[2].running
    assert [each.text for each in fault.scene.anomalies] == ["m2 still ran 0.1 s after its removal"]
