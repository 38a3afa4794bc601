"""Members die, stop, freeze and come back under load; nothing acknowledged may be lost.

Every test owns its cluster. Time appears only as generous deadlines: what is asserted is what the
cluster did (counts, revisions, hashes), not how fast.
"""

import asyncio
import signal
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.cluster.processes.launch import wait_until
from kvstore.pb.rpc_pb2 import Compare, RangeRequest, RequestOp
from tests.bench.frames import message, run_load
from tests.e2e.damage import lose_log_end
from tests.harness.client import AsyncClient, prefix_end, rpc_pb2
from tests.harness.cluster import Cluster, reference_under_test
from tests.harness.load import (
    DEADLINE_SECONDS,
    LOAD_PREFIX,
    Acknowledged,
    Load,
    assert_nothing_lost,
    reached,
    stored,
    three_members,
)


def test_writes_go_on_after_the_leader_is_killed(tmp_path: Path) -> None:
    """RFT-09, RFT-10, KUB-30."""
    with three_members(tmp_path) as cluster:

        async def scenario() -> Acknowledged:
            async with Load(cluster) as load:
                await load.more(100, "writes before the kill")
                leader = cluster.leader()
                cluster.kill(leader)
                await load.more(100, "writes through other members", not_through=leader)
                assert cluster.leader() != leader
                cluster.launch(leader)
            return load.acknowledged

        acknowledged = asyncio.run(scenario())

        cluster.wait_ready()
        assert_nothing_lost(cluster, acknowledged)
        cluster.wait_equal_hashes()


@pytest.mark.long
def test_killing_all_members_under_load_loses_nothing_acknowledged(tmp_path: Path) -> None:
    """RFT-09, RFT-10, JEP-11, JEP-12."""
    with three_members(tmp_path) as cluster:

        async def scenario() -> Acknowledged:
            async with Load(cluster) as load:
                for _ in range(2):  # the second recovery reads what the first one wrote
                    await load.more(500, "writes before the kill")
                    cluster.kill()
                    for i in range(3):
                        cluster.launch(i)
                await load.more(100, "writes after the second recovery")
            return load.acknowledged

        acknowledged = asyncio.run(scenario())

        cluster.wait_ready()
        assert_nothing_lost(cluster, acknowledged)
        cluster.wait_equal_hashes()


CALM = ("--election-timeout=5000",)
"""Leadership moves only when it is moved, however busy the machine is."""


async def write_without_failure(client: AsyncClient, name: str, stop: asyncio.Event) -> int:
    """Write until `stop`; return how often. Raises what the first failed write raises."""
    count = 0
    while not stop.is_set():
        await client.put(f"{name}/{count}".encode(), b"x", timeout=DEADLINE_SECONDS)
        count += 1
    return count


@pytest.mark.long
def test_no_write_through_other_members_fails_while_the_leader_is_restarted(tmp_path: Path) -> None:
    """What they forward to a leader that hands over goes on to its successor."""
    with three_members(tmp_path, *CALM) as cluster:

        async def restart_leader(number: int) -> int:
            leader, stop = cluster.leader(), asyncio.Event()
            others = [AsyncClient(m.endpoint) for m in cluster.members if m.name != f"m{leader}"]
            writers = [
                asyncio.create_task(write_without_failure(client, f"{number}-{i}-{j}", stop))
                for i, client in enumerate(others)
                for j in range(12)
            ]
            assert await asyncio.to_thread(cluster.stop, leader) == 0
            stop.set()
            written = sum(await asyncio.gather(*writers))
            for client in others:
                await client.close()
            cluster.launch(leader)
            cluster.wait_ready()
            return written

        assert sum(asyncio.run(restart_leader(number)) for number in range(3)) > 100


@pytest.mark.long
def test_a_follower_whose_disk_lost_the_end_of_its_log_comes_back(tmp_path: Path) -> None:
    """Without a change of leader; both sides say which disk did not keep what it had confirmed."""
    # The backend commits nothing, else it would be ahead of the log, which refuses to start.
    with three_members(tmp_path, *CALM, "--backend-batch-interval=1h") as cluster:
        leader, (follower, _) = cluster.leader(), cluster.followers()
        for _ in range(5):
            revision = cluster.client(leader).put(b"k", b"v" * 600).header.revision
        wait_until(
            lambda: (
                cluster.client(follower).get(b"k", serializable=True).header.revision == revision
            ),
            DEADLINE_SECONDS,
            "the follower has acknowledged all",
        )
        cluster.kill(follower)
        lose_log_end(cluster.members[follower].data_dir)
        cluster.launch(follower)
        cluster.wait_ready()
        assert cluster.client(follower).get(b"k").kvs[0].mod_revision == revision
        assert cluster.leader() == leader
        for i, whose in ((follower, "this member"), (leader, "a follower")):
            assert f"{whose} has lost entries of its log" in cluster.members[i].log_path.read_text()


MISSED_WRITES = 50_000
SNAPSHOT_COUNT = 5_000


def missed_bodies() -> Iterator[bytes]:
    for i in range(MISSED_WRITES):
        request = rpc_pb2.PutRequest(key=b"missed/%05d" % (i % 20_000), value=b"%064d" % i)
        yield message(request.SerializeToString())


def metric(cluster: Cluster, i: int, name: str) -> float:
    """Sum of all series of one metric of member `i`."""
    url = f"http://{cluster.members[i].endpoint}/metrics"
    with urllib.request.urlopen(url, timeout=10) as answer:
        lines = answer.read().decode().splitlines()
    series = [line for line in lines if line.split("{")[0].split(" ")[0] == name]
    return sum(float(line.rsplit(" ", 1)[1]) for line in series)


@pytest.mark.long
def test_member_away_for_50000_writes_catches_up_by_a_snapshot(tmp_path: Path) -> None:
    """JEP-12."""
    with three_members(tmp_path, f"--snapshot-count={SNAPSHOT_COUNT}") as cluster:
        away = cluster.followers()[0]
        cluster.stop(away)
        others = [e for i, e in enumerate(cluster.endpoints) if i != away]
        logs = [member.log_path for i, member in enumerate(cluster.members) if i != away]
        load = asyncio.run(run_load(others, "/etcdserverpb.KV/Put", missed_bodies(), 256))
        assert (load.answered, load.failed) == (MISSED_WRITES, 0)

        async def scenario() -> Acknowledged:
            async with Load(cluster) as load:
                await load.more(50, "writes before the return", not_through=away)
                # A leader keeps its log for a follower that it has heard from recently.
                while not all("compacted" in log.read_text() for log in logs):
                    await load.more(50, "writes until the logs are compacted", not_through=away)
                cluster.launch(away)
                client = AsyncClient(cluster.members[away].endpoint)
                while True:  # the cluster serves the writers meanwhile
                    try:
                        answer = await client.get(
                            b"missed/", range_end=prefix_end(b"missed/"), count_only=True
                        )
                        break
                    except grpc.RpcError:
                        await asyncio.sleep(0.05)
                assert answer.count == 20_000
                await load.more(50, "writes after the return", not_through=away)
                await client.close()
            return load.acknowledged

        acknowledged = asyncio.run(asyncio.wait_for(scenario(), 90))

        assert metric(cluster, away, "etcd_network_snapshot_receive_success") >= 1
        assert_nothing_lost(cluster, acknowledged)
        cluster.wait_equal_hashes()


SLOW_ELECTION_SECONDS = 12


def test_stopping_the_leader_hands_leadership_over(tmp_path: Path) -> None:
    """MNT-30, KUB-30: with this election time-out only a transfer explains writes so soon."""
    slow = f"--election-timeout={SLOW_ELECTION_SECONDS * 1000}"
    with Cluster(3, tmp_path, flags=[slow, "--heartbeat-interval=200"]) as cluster:
        cluster.start(timeout_s=60)

        async def scenario() -> Acknowledged:
            async with Load(cluster) as load:
                await load.more(100, "writes before the stop")
                leader = cluster.leader()
                cluster.members[leader].signal(signal.SIGTERM)
                await reached(
                    lambda: cluster.leader_now() not in (None, leader),
                    "another member leads without an election time-out",
                    SLOW_ELECTION_SECONDS / 2,
                )
                await load.more(100, "writes after the stop", not_through=leader)
                code = await asyncio.to_thread(cluster.members[leader].wait_exit)
                assert code in (0, -signal.SIGTERM), "a graceful end"
            return load.acknowledged

        assert_nothing_lost(cluster, asyncio.run(scenario()))


@pytest.mark.skipif(reference_under_test(), reason="etcd waits for its election time-out")
@pytest.mark.long
def test_a_killed_leader_is_replaced_without_an_election_time_out(tmp_path: Path) -> None:
    """Its kernel closes its connections and refuses new ones, which says enough."""
    slow = f"--election-timeout={SLOW_ELECTION_SECONDS * 1000}"
    with Cluster(3, tmp_path, flags=[slow, "--heartbeat-interval=200"]) as cluster:
        cluster.start(timeout_s=60)

        async def scenario() -> Acknowledged:
            async with Load(cluster) as load:
                await load.more(100, "writes before the kill")
                leader = cluster.leader()
                cluster.kill(leader)
                await reached(
                    lambda: cluster.leader_now() not in (None, leader),
                    "another member leads without an election time-out",
                    SLOW_ELECTION_SECONDS / 2,
                )
                await load.more(100, "writes after the kill", not_through=leader)
            return load.acknowledged

        assert_nothing_lost(cluster, asyncio.run(scenario()))


def test_linearizable_reads_on_every_member_see_every_acknowledged_write(tmp_path: Path) -> None:
    """RFT-01, RNG-28."""
    with three_members(tmp_path) as cluster:
        for i in range(45):
            revision = cluster.client(i % 3).put(b"fresh", b"%d" % i).header.revision
            for reader in range(3):
                answer = cluster.client(reader).get(b"fresh")
                assert answer.kvs[0].value == b"%d" % i
                assert answer.header.revision >= revision


def test_without_quorum_only_serializable_reads_are_answered(tmp_path: Path) -> None:
    """RNG-26, TXN-21, TXN-22, RFT-12, RFT-23."""
    read = RequestOp(request_range=RangeRequest(key=b"kept", serializable=True))
    with three_members(tmp_path) as cluster:
        cluster.client(0).put(b"kept", b"yes")
        cluster.client(2).get(b"kept")  # a linearizable read: member 2 has it now
        cluster.kill(0)
        cluster.kill(1)

        local = cluster.client(2).get(b"kept", serializable=True)
        assert local.kvs[0].value == b"yes"
        answer = cluster.client(2).txn(success=[read])
        assert answer.responses[0].response_range.kvs[0].value == b"yes"
        calls: list[Callable[[], Any]] = [
            lambda: cluster.client(2).get(b"kept", timeout=2.0),
            lambda: cluster.client(2).txn([Compare(key=b"kept")], timeout=2.0),
            lambda: cluster.client(2).put(b"kept", b"no", timeout=2.0),
        ]
        for call in calls:
            with pytest.raises(grpc.RpcError) as caught:
                call()
            error: Any = caught.value
            assert error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)

        cluster.launch(0)
        cluster.launch(1)
        cluster.wait_ready()
        # The put had no answer in time, so it may have happened; nothing else may.
        assert cluster.client(1).get(b"kept").kvs[0].value in (b"yes", b"no")


def test_leader_that_was_frozen_serves_no_stale_linearizable_read(tmp_path: Path) -> None:
    """JEP-15, RFT-12."""
    with three_members(tmp_path) as cluster:
        cluster.client(0).put(b"stale", b"old")
        old = cluster.leader()
        others = [i for i in range(3) if i != old]
        cluster.pause(old)

        def write_elsewhere() -> bool:
            try:
                cluster.client(others[0]).put(b"stale", b"new", timeout=2.0)
            except grpc.RpcError:
                return False
            return True

        wait_until(write_elsewhere, DEADLINE_SECONDS, "a write without the frozen leader")
        cluster.resume(old)

        def read_there() -> Any:
            try:
                return cluster.client(old).get(b"stale", timeout=2.0)
            except grpc.RpcError:
                return None

        answer = wait_until(read_there, DEADLINE_SECONDS, "a read on the member that was frozen")
        assert answer.kvs[0].value == b"new"
        cluster.wait_equal_hashes()


def test_watch_across_a_leader_kill_sees_every_event_once_in_order(tmp_path: Path) -> None:
    """WCH-22, WCH-50, JEP-08."""
    with three_members(tmp_path) as cluster:
        leader = cluster.leader()
        watched = cluster.followers()
        last_key = b"load/~last"
        seen: dict[int, list[tuple[int, bytes]]] = {i: [] for i in watched}

        async def follow(i: int, client: AsyncClient) -> None:
            prefix = LOAD_PREFIX.encode()
            watch = client.watch(prefix, range_end=prefix_end(prefix), start_revision=2)
            async for response in watch:
                assert not response.canceled, response.cancel_reason
                seen[i] += [(e.kv.mod_revision, e.kv.key) for e in response.events]
                if seen[i] and seen[i][-1][1] == last_key:
                    return

        async def scenario() -> Acknowledged:
            clients = {i: AsyncClient(cluster.members[i].endpoint) for i in watched}
            async with Load(cluster) as load:
                followers = [asyncio.create_task(follow(i, c)) for i, c in clients.items()]
                await load.more(100, "writes before the kill")
                cluster.kill(leader)
                await load.more(100, "writes after the kill", not_through=leader)
            await clients[watched[0]].put(last_key, last_key)
            await asyncio.wait_for(asyncio.gather(*followers), DEADLINE_SECONDS)
            for client in clients.values():
                await client.close()
            return load.acknowledged

        acknowledged = asyncio.run(scenario())

        assert_nothing_lost(cluster, acknowledged)
        history = sorted((rev, key) for key, rev in stored(cluster, watched[0]).items())
        for i in watched:  # every key is written once, so the history is what is stored now
            assert seen[i] == history
