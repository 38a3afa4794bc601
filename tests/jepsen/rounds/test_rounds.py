"""What a test of the server does around its faults, on real processes."""

import argparse
import asyncio
import json
import re
import sys
import threading
from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from jepsen.cli.server_command import _choices, summary
from jepsen.history import Outcome
from jepsen.rounds import agreement
from jepsen.rounds.client import Connection
from jepsen.rounds.load import Load
from jepsen.rounds.recorder import Recorder
from jepsen.runner import Plan, run
from jepsen.workloads import WORKLOADS
from kvstore.cli.chaos.invocation import Invocation
from kvstore.cluster.members import membership
from kvstore.cluster.members.probes import http_get
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.cluster.recording import records
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis.catalogue import FAULTS
from kvstore.nemesis.driver import start_cluster
from kvstore.nemesis.faults import basic, lagging, leaders
from kvstore.testing import CLIENTS, Cluster, NotInTime
from tests.harness.chaos import chaos_here
from tests.harness.etcd_programs import etcd_binary
from tests.harness.faults import begun, lend
from tests.harness.linux import only_on_linux
from tests.jepsen.episodes import planted
from tests.mutants.written.launch import program

pytestmark = pytest.mark.medium

ON_LINUX = only_on_linux("looking into another process")
DEADLINE_S = 60
QUICK = ("--snapshot-count=50", "--snapshot-catchup-entries=50", "--strict-reconfig-check=false")


def run_in_order(directory, *faults, flags=QUICK, **options):
    times = {"fault_s": 0.1, "pause_s": 0.5, "in_order": True}
    return run(Plan(1, ("register",), faults, flags=flags, directory=directory, **times, **options))


def effects(result):
    return [(r.name, r.effect > 0) for r in result.records if isinstance(r, records.Fault)]


def kinds_of_findings(result):
    return {finding.kind for verdict in result.verdicts for finding in verdict.findings}


@pytest.mark.long
@ON_LINUX
@pytest.mark.parametrize(
    "name",
    [name for name in FAULTS if "-in-" in name]
    + ["lag-follower", "stall-leader", "wake-leader", "unseat-leaders", "replace-failing"],
)
def test_an_aimed_fault_hits_and_a_correct_server_survives_it(name, tmp_path):
    result = run_in_order(tmp_path, name)
    assert not kinds_of_findings(result), summary(result)
    assert effects(result) == [(name, True)]


@pytest.mark.long
@ON_LINUX
def test_wake_leader_itself_finds_a_leader_that_reads_without_a_quorum(tmp_path):
    server = program("reads-without-a-read-index")
    plan = Plan(1, (), ("wake-leader",), program=server, directory=tmp_path, in_order=True)
    assert "stale read" in kinds_of_findings(run(plan))


@pytest.mark.long
def test_a_follower_is_cut_off_for_longer_if_the_election_timeout_is_longer(tmp_path):
    flags = (*QUICK, "--election-timeout=4000")
    result = run_in_order(tmp_path, "defragment-in-snapshot", flags=flags)
    assert effects(result) == [("defragment-in-snapshot", True)]


@pytest.mark.long
@ON_LINUX
def test_a_new_voter_that_is_never_admitted_beside_a_hanging_disk_is_found(tmp_path, monkeypatch):
    monkeypatch.setattr(membership, "CHANGE_S", 10.0)
    monkeypatch.setattr("kvstore.nemesis.driver.REPAIR_S", 0.5)
    monkeypatch.setattr("kvstore.nemesis.driver.RECOVERY_S", 2.0)
    result = run_in_order(tmp_path, "replace-failing", program=program("no-provisional-members"))
    assert "membership change stuck" in kinds_of_findings(result), summary(result)


def test_a_member_that_cannot_start_is_reported_and_replaced_and_faults_go_on(
    tmp_path, monkeypatch
):
    def wreck(scene):
        scene.cluster.kill(0)
        (scene.cluster.members[0].data_dir / "member/snap/db").write_bytes(b"no database")
        yield scene.counted(1)

    lend(monkeypatch, wreck)
    result = run_in_order(tmp_path, "wreck", "compact")
    assert "a member ended by itself" in kinds_of_findings(result)
    assert "no recovery" not in kinds_of_findings(result)
    assert effects(result) == [("wreck", True), ("compact", True)]


def test_members_at_different_revisions_differ_and_the_minority_is_named(tmp_path, monkeypatch):
    async def compare(*clusters):
        comparisons = agreement.Agreement()
        connections = [Connection(f"m{n}", c.endpoints[0]) for n, c in enumerate(clusters)]
        differing = await comparisons.compare(connections, "now")
        for connection in connections:
            await connection.close()
        return differing, comparisons.verdict

    monkeypatch.setattr(agreement, "PAUSE_S", 0)
    with Cluster(1, tmp_path / "a") as one, Cluster(1, tmp_path / "b") as other:
        one.start()
        other.start()
        other.client().put("only", "here")
        assert asyncio.run(compare(one, one))[1].validity is Validity.VALID
        differing, verdict = asyncio.run(compare(one, other, one))
    assert differing == ["m1"]
    difference = "key 'chaos/probe' at revision 2 is '' on m0 and m2, but absent on m1"
    assert verdict.findings[0].text == f"now, {difference}"


@pytest.mark.parametrize(
    ("method", "validity"), [("Put", Validity.INVALID), ("Range", Validity.UNKNOWN)]
)
def test_failing_requests_are_a_finding_only_while_reads_show_a_steady_leader(
    method, validity, tmp_path, monkeypatch
):
    async def compare():
        connection = Connection("m0", cluster.endpoints[0])
        await comparisons.compare([connection], "now")
        await connection.close()

    monkeypatch.setattr(agreement, "PAUSE_S", 0)
    monkeypatch.setattr(agreement, "RECOVERY_S", 0)
    comparisons = agreement.Agreement()
    with Cluster(1, tmp_path, call_faults=True) as cluster:
        cluster.start()
        cluster.fail("too-many-requests", method=method)
        asyncio.run(compare())
    assert comparisons.verdict.validity is validity


def test_an_interrupted_run_does_not_wait_for_a_follower_to_fall_behind(tmp_path, monkeypatch):
    monkeypatch.setattr(lagging, "RETENTION_TIMEOUTS", 3600)
    with Cluster(3, tmp_path, flags=QUICK) as cluster:
        cluster.start()
        fault = begun("kill-in-snapshot", cluster, stopped=lambda: True)
        waiting = threading.Thread(target=fault.end, daemon=True)
        waiting.start()
        waiting.join(DEADLINE_S)
        assert not waiting.is_alive()
        cluster.wait_ready()


def test_a_majority_that_does_not_serve_without_its_leader_is_a_finding(tmp_path, monkeypatch):
    monkeypatch.setattr(leaders, "RECOVERY_S", 0)
    monkeypatch.setattr(leaders, "LEADER_S", 0)
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        fault = begun("unseat-leaders", cluster)
        cluster.pause("follower")
        fault.end()
    assert [anomaly.kind for anomaly in fault.scene.anomalies] == ["a majority does not serve"]


def test_clients_go_on_while_their_calls_to_a_silent_member_stay_open(tmp_path):
    class Waits(WORKLOADS["register"]):
        async def step(self, client, connection):
            if connection.name == paused:
                waiting.append(client)
                await asyncio.Event().wait()
            assert client not in waiting
            await super().step(client, connection)

    async def work():
        load = Load(cluster, [Waits(recorder, Random(1))])
        await load.start(seed=1, clients=1, rate=1000)
        try:
            async with asyncio.timeout(DEADLINE_S):
                while sum(op.outcome is Outcome.OK for op in recorder.ops()) < 200:
                    await asyncio.sleep(0.05)
            cluster.heal(members=True)
            return await load.finish()
        finally:
            await load.close()

    recorder, waiting = Recorder(), []
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        [paused] = cluster.pause("follower").targets
        assert asyncio.run(work()) == []
    assert waiting


def test_a_workload_whose_first_write_fails_makes_the_run_unknown_and_ends_no_other(tmp_path):
    async def work():
        load = Load(cluster, [WORKLOADS[name](recorder, Random(1)) for name in ("bank", "set")])
        await load.start(seed=1, clients=1, rate=10)
        try:
            return await load.finish()
        finally:
            await load.close()

    recorder = Recorder()
    with Cluster(1, tmp_path, call_faults=True) as cluster:
        cluster.start()
        cluster.fail("too-many-requests", method="Txn")
        [verdict] = asyncio.run(work())
    assert verdict.validity is Validity.UNKNOWN
    assert {op.workload for op in recorder.ops()} == {"set"}


def test_the_end_of_a_fault_on_links_leaves_the_links_of_another_alone(tmp_path):
    with Cluster(3, tmp_path, client_links=True) as cluster:
        cluster.start()
        begun("client-mute", cluster)
        begun("partition-halves", cluster).end()
        assert [to for _, to in cluster.links.cuts()] == [CLIENTS]


@ON_LINUX
def test_a_server_that_loads_the_library_but_bypasses_it_gets_no_clock_fault(tmp_path):
    """The shell loads the library and reads the clock. etcd calls the kernel directly."""
    etcd = etcd_binary("etcd")
    kind = FAULTS["clock-drift"]
    with start_cluster(
        1, tmp_path / "a", [kind], program=("bash", "-c", '"$0" "$@"; :', etcd)
    ) as c:
        assert "do not pass through" in kind.obstacle(c)
    with start_cluster(1, tmp_path / "with space", [kind]) as cluster:
        assert kind.obstacle(cluster) == ""


@ON_LINUX
def test_a_start_that_computes_gets_more_time_than_one_that_hangs(tmp_path):
    slow = "import os, sys, time\nend = time.time() + 5\nwhile time.time() < end: pass\n"
    slow += "os.execv(sys.argv[1], sys.argv[1:])"
    with Cluster(1, tmp_path / "a", program=(sys.executable, "-c", slow, *PROGRAM)) as cluster:
        cluster.start(timeout_s=4)
    with (
        Cluster(1, tmp_path / "b", program=("sh", "-c", "exec sleep 600")) as cluster,
        pytest.raises(NotInTime, match="m0 did not serve within"),
    ):
        cluster.start(timeout_s=0.5)


def test_runs_repeat_with_further_seeds_until_one_fails(tmp_path, monkeypatch):
    def pause(scene):
        yield (injection := scene.cluster.pause(0))
        injection.heal()
        if "seed-8" in scene.cluster.directory.parts:
            scene.cluster.kill(0)

    lend(monkeypatch, pause)
    options = "--seed=7 --size=1 --workloads=set --rate=200 --faults=pause,resets --every-fault"
    times = "--seconds=0.1 --fault-seconds=0.1 --until-failure=3"
    code, output = chaos_here(tmp_path, *options.split(), *times.split())
    assert code == 1, output
    assert "No failure in 1 run (0 unknown)." in output
    assert "Faults that cannot work here: resets." in output
    assert "chaos --seed=8 --size=1" in output
    assert "--until-failure" not in output
    assert [path.parent.name for path in tmp_path.glob("*/members")] == ["seed-8"]


def test_a_promotion_that_a_restart_undoes_is_found(tmp_path):
    plan = Plan(1, ("set",), ("add-member",), fault_s=2, pause_s=0, in_order=True)
    broken = program("promotion-not-stored")
    result = run(replace(plan, flags=QUICK, program=broken, directory=tmp_path))
    assert "promotion forgotten" in kinds_of_findings(result), summary(result)


def test_a_vote_that_a_restart_undoes_is_found(tmp_path, monkeypatch):
    def kill_who_voted(scene):
        """A follower has no vote to forget if the leader was elected before it was asked."""
        pages = {n: http_get(scene.cluster, n, "/debug/vars", DEADLINE_S) for n in scene.up()}
        votes = {n: json.loads(page)["raft.status"]["vote"] for n, page in pages.items()}
        scene.victim = next(n for n in scene.cluster.followers() if votes[n] != "0")
        yield from basic.kill.script(scene)

    lend(monkeypatch, kill_who_voted, name="kill", ends_members=True)
    broken = program("term-not-persisted")
    plan = Plan(1, ("set",), ("kill", "resets"), fault_s=0.1, pause_s=4, in_order=True)
    flags = ("--election-timeout=3000",)  # the next election would replace the vote
    result = run(replace(plan, flags=flags, program=broken, directory=tmp_path))
    assert "vote forgotten" in kinds_of_findings(result), summary(result)


@pytest.mark.parametrize("name", ["partition-ring", "partition-bridge"])
def test_a_partial_partition_of_three_members_cuts_a_link_of_the_leader(name, tmp_path):
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        for seed in range(10):
            leader, fault = cluster.leader(), begun(name, cluster, seed)
            assert [leader in pair for pair in cluster.links.cuts()] == [True, True]
            fault.end()


def test_a_required_family_that_had_no_effect_comes_again(tmp_path, monkeypatch):
    hits = iter([0, 1])

    def pause(scene):
        yield scene.counted(next(hits))

    lend(monkeypatch, pause)
    plan = Plan(1, ("set",), ("pause",), size=1, seconds=0, fault_s=0, pause_s=0)
    result = run(replace(plan, required=("pause",), directory=tmp_path))
    assert effects(result) == [("pause", False), ("pause", True)]


def test_after_an_outage_a_run_is_not_extended_for_its_required_faults(tmp_path, monkeypatch):
    def never_resumes(scene):
        scene.target(*scene.cluster.resolve(*scene.cluster.pause("follower").targets))
        yield scene.counted(1)

    names = tuple(lend(monkeypatch, never_resumes, name=name) for name in ("first", "second"))
    monkeypatch.setattr("kvstore.nemesis.driver.RECOVERY_S", 2.0)
    plan = Plan(1, ("set",), names, seconds=0, fault_s=0, pause_s=0, flags=QUICK, required=names)
    result = run(replace(plan, directory=tmp_path))
    assert "no recovery" in kinds_of_findings(result)
    assert len(effects(result)) == 1


def own_fault(monkeypatch, name, effect, **facts):
    """Put a fault that does nothing in the place of one of the catalogue."""

    def nothing(scene):
        yield scene.counted(effect)

    return lend(monkeypatch, nothing, name=name, **facts)


def test_a_default_run_repeats_races_injects_dealt_faults_and_names_those_that_missed(
    tmp_path, monkeypatch
):
    race = own_fault(monkeypatch, "kill-in-compact", effect=1)
    # Like slow-disk, it may still hit at another try.
    misses = own_fault(monkeypatch, "kill", 0, may_miss=True)
    faults = race, own_fault(monkeypatch, "torn-log", 1), misses
    times = {"seconds": 0, "fault_s": 0, "pause_s": 0}
    plan = Plan(1, (), faults, size=1, required=(race,), directory=tmp_path, **times)
    result = run(replace(plan, owes_work=True))
    assert Counter(name for name, _ in effects(result)) == {race: 4, "torn-log": 1, "kill": 3}
    [worth] = (each for each in result.verdicts if each.checker == "worth")
    assert (worth.validity, worth.remedy) == (Validity.UNKNOWN, {"faults": "kill"})
    invocation = Invocation([], argparse.Namespace(seed=1, seconds=180), (), tmp_path)
    assert re.findall(r"(?m)^(.*): .* (\S+)$", _choices(invocation, result)) == [
        ("To do the missing work", "--faults=kill"),
        ("To do without it", "--seconds=180"),
    ]
    assert effects(run(replace(plan, directory=tmp_path / "timed"))) == [(race, True)]


@pytest.mark.long
def test_the_large_ranges_show_a_write_between_two_slices_of_a_read(tmp_path):
    server = planted.program(planted.later_slices_see_writes)

    def findings(seed):
        directory = tmp_path / str(seed)
        plan = Plan(seed, ("ranges",), (), size=1, seconds=10, program=server, directory=directory)
        return kinds_of_findings(run(plan))

    assert next(filter(None, map(findings, range(10))), None) == {"wrong list"}
