"""Experiments for the invented bugs of draw 3."""

from queue import SimpleQueue
from typing import Any

import grpc

from jepsen.client import Client
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb.rpc_pb2 import (
    Compare,
    LeaseTimeToLiveRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from tests.harness.cluster import Cluster
from tests.harness.processes import PATIENCE_S, until_answered, watch_call
from tests.mutants.planted import variants
from tests.mutants.planted.symptoms.stage import NEVER_S, SHORT_LOG, Stage, error_of, shorten_log

ATTEMPTS = 20
"""Repetitions of a race that a planted server loses nearly every time."""
LONG_TTL_S = 600


def _put(key: bytes, value: bytes = b"", lease: int = 0) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value, lease=lease))


def _move_leader(cluster: Cluster, target: int) -> None:
    target_id = cluster.status(target, PATIENCE_S).header.member_id

    def leads() -> bool:
        error_of(lambda: cluster.client(cluster.leader()).move_leader(target_id))
        return cluster.leader() == target

    wait_until(leads, PATIENCE_S, f"member {target} leads")
    until_answered(lambda: cluster.client(target).put(b"k", b"old"))


def _cluster_with_a_patient_leader(stage: Stage, *flags: str) -> Cluster:
    """Start three members. Member 0 leads, and takes long to notice that it has no quorum."""
    cluster = stage.cluster(3, *flags, start=False, links=True)
    cluster.own_flags[0] = ["--election-timeout=40000"]
    cluster.start()
    _move_leader(cluster, 0)
    return cluster


def _overwrite_on_the_majority(cluster: Cluster) -> None:
    until_answered(lambda: cluster.client(1).put(b"k", b"new", timeout=NEVER_S))


def _reads_the_old_value(client: Client) -> bool:
    try:
        return bool(client.get(b"k", timeout=NEVER_S).kvs[0].value == b"old")
    except grpc.RpcError:
        return False


def snapshot_matches_the_log_by_index_alone(stage: Stage) -> bool:
    cluster = _cluster_with_a_patient_leader(stage, *SHORT_LOG)
    assert cluster.links is not None
    put = cluster.client(0).rpcs["KV/Put"]
    with cluster.partitioned([0]):
        committed = cluster.status(0, PATIENCE_S).raftIndex
        keys = [b"isolated/%d" % number for number in range(500)]
        ended: SimpleQueue[tuple[bytes, Any]] = SimpleQueue()
        calls = {key: put.future(PutRequest(key=key), timeout=PATIENCE_S) for key in keys}
        for key, call in calls.items():
            call.add_done_callback(lambda call, key=key: ended.put((key, call)))
        wait_until(
            lambda: cluster.metric(0, "etcd_server_proposals_pending") >= len(keys),
            PATIENCE_S,
            "the isolated leader has taken the writes",
        )
        _overwrite_on_the_majority(cluster)

        def is_compacted() -> bool:
            cluster.client(1).put(b"filler")
            return min(map(cluster.first_log_index, (1, 2))) > committed + 1

        wait_until(is_compacted, PATIENCE_S, "the majority has compacted its logs")
        cluster.links.reset(0)

    def is_lost(key: bytes, call: Any) -> bool:
        if call.exception():
            return False
        stored = until_answered(lambda: cluster.client(1).get(key)).kvs
        return [each.mod_revision for each in stored] != [call.result().header.revision]

    # Take the calls as they end: a member that has diverged may never answer the later ones.
    return any(is_lost(*ended.get()) for _ in keys)


def read_confirmations_outlive_their_term(stage: Stage) -> bool:
    cluster = _cluster_with_a_patient_leader(stage)
    for _ in range(50):
        cluster.client(0).get(b"k")
    _move_leader(cluster, 1)
    _move_leader(cluster, 0)
    with cluster.partitioned([0]):
        _overwrite_on_the_majority(cluster)
        return _reads_the_old_value(cluster.client(0))


def learners_confirm_reads(stage: Stage) -> bool:
    cluster = _cluster_with_a_patient_leader(stage)
    learner = cluster.add_member(learner=True)
    with cluster.partitioned([0, learner], [1, 2]):
        _overwrite_on_the_majority(cluster)
        return _reads_the_old_value(cluster.client(0))


def snapshot_drops_the_record_between_chunks(stage: Stage) -> bool:
    cluster = stage.cluster(1, *SHORT_LOG)
    leader, keys = cluster.client(0), [b"k/%d" % number for number in range(30)]
    leader.put_many(keys, bytes(50_000))
    shorten_log(cluster, leader, beyond=cluster.status(0, PATIENCE_S).raftIndex)
    learner = cluster.add_member(learner=True)
    cluster.wait_revision(learner, leader.put(b"last").header.revision)
    found = cluster.client(learner).prefix(b"k/", serializable=True, count_only=True)
    return bool(found.count < len(keys))


def deletion_misses_the_commit_in_flight(stage: Stage) -> bool:
    holding = stage.program(variant=variants.committing_a_lease_until_it_is_revoked)
    cluster = stage.cluster(program=holding)
    client, log = cluster.client(0), cluster.members[0].log_path
    lease = client.grant(LONG_TTL_S).ID
    wait_until(lambda: variants.HOLDING in log.read_text(), PATIENCE_S, "the commit has begun")
    client.revoke(lease)
    cluster.stop(0)
    cluster.program = stage.program()
    cluster.start(0)
    request = LeaseTimeToLiveRequest(ID=lease)
    return bool(until_answered(lambda: client.call("Lease/LeaseTimeToLive", request)).TTL > 0)


def compaction_misaligns_sub_revisions(stage: Stage) -> bool:
    client = stage.cluster().client(0)
    client.put(b"k", b"first")
    revision = client.txn(success=[_put(b"other", b"foreign"), _put(b"k", b"own")]).header.revision
    client.put(b"k", b"last")
    client.compact(revision, physical=True)
    return bool(client.get(b"k", revision=revision).kvs[0].value == b"foreign")


def paused_read_transaction_sees_later_writes(stage: Stage) -> bool:
    client = stage.cluster().client(0)
    client.put_many([b"k", *(b"many/%d" % number for number in range(1000))])
    get = RequestOp(request_range=RangeRequest(key=b"k"))
    scan = RangeRequest(key=b"many/", range_end=b"many0", sort_target=RangeRequest.VALUE, limit=1)
    request = TxnRequest(success=[get, *[RequestOp(request_range=scan)] * 30, get])

    def is_torn() -> bool:
        call = client.rpcs["KV/Txn"].future(request, timeout=PATIENCE_S)
        while not call.done():
            client.put(b"k")
        first, *_, last = call.result().responses
        return bool(first.response_range.kvs != last.response_range.kvs)

    return any(is_torn() for _ in range(ATTEMPTS))


def shared_catch_up_ignores_start_revisions(stage: Stage) -> bool:
    client = stage.cluster().client(0)
    first = min(client.put_many([b"k/%d" % number for number in range(1000)]))
    starts = {watch_id: first + 100 * watch_id for watch_id in range(1, 9)}

    def begins_too_early() -> bool:
        began: dict[int, int] = {}
        with watch_call(client) as call:
            for watch_id, start in starts.items():
                call.create(b"k/", start, watch_id=watch_id)
            while len(began) < len(starts):
                if (response := call.next()).events:
                    began.setdefault(response.watch_id, response.events[0].kv.mod_revision)
        return any(began[watch_id] < start for watch_id, start in starts.items())

    return any(begins_too_early() for _ in range(ATTEMPTS))


def batch_detaches_its_earlier_leased_keys(stage: Stage) -> bool:
    client = stage.cluster().client(0)

    def create(key: bytes, lease: int) -> Any:
        is_absent = Compare(key=key, target=Compare.CREATE, create_revision=0)
        request = TxnRequest(compare=[is_absent], success=[_put(key, lease=lease)])
        return client.rpcs["KV/Txn"].future(request, timeout=PATIENCE_S)

    def leaves_keys() -> bool:
        lease = client.grant(LONG_TTL_S).ID
        calls = [create(b"k/%d" % number, lease) for number in range(100)]
        assert all(call.result().succeeded for call in calls)
        client.revoke(lease)
        return bool(client.prefix(b"k/", count_only=True).count)

    return any(leaves_keys() for _ in range(ATTEMPTS))


def loading_returns_keys_to_former_leases(stage: Stage) -> bool:
    cluster = stage.cluster()
    client = cluster.client(0)
    lease = client.grant(LONG_TTL_S).ID
    client.put(b"k", b"leased", lease=lease)
    client.put(b"k", b"permanent")
    cluster.stop(0)
    cluster.start(0)
    until_answered(lambda: client.get(b"k"))
    client.revoke(lease)
    return not client.get(b"k").kvs
