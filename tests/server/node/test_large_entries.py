"""An entry of many steps is atomic for readers, watchers, commits, crashes and snapshots."""

import random

import pytest

from kvstore.api.errors import OUTCOME_UNKNOWN, REQUEST_TOO_MANY_REQUESTS, EtcdError
from kvstore.pb import rpc_pb2 as pb
from kvstore.server.apply.operations import range_response_steps, run_to_end
from kvstore.server.apply.txn import read_only_response_steps
from kvstore.server.client_port.messages import unframed
from kvstore.server.lease import encoding
from kvstore.server.lease.lessor import RENEW_EXPIRED
from kvstore.server.mvcc.creation import created, first_created_steps, modified
from kvstore.server.mvcc.steps import drain
from kvstore.server.mvcc.store import Store
from kvstore.server.node.lease_keeper import LeaseKeeper
from kvstore.server.node.member import MAX_APPLY_LAG, Limits
from kvstore.server.node.request import Kind
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.watch.hub import WatchHub
from tests.server.node.single import Single

KEYS = [b"k%02d" % number for number in range(40)]
ALL = {"key": b"k", "range_end": b"l"}
LEASE = 7


def put(key, value=b"new"):
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))


ENTRIES = {
    "delete": (Kind.DELETE_RANGE, pb.DeleteRangeRequest(**ALL, prev_kv=True)),
    "revoke": (Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=LEASE)),
    "txn": (
        Kind.TXN,
        pb.TxnRequest(
            compare=[pb.Compare(**ALL, target="VALUE", value=b"old")],
            success=[
                put(b"k00"),
                put(b"k00a"),
                pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"k1", range_end=b"l")),
                pb.RequestOp(request_range=pb.RangeRequest(**ALL, sort_order="DESCEND")),
                *(put(b"j%d" % number) for number in range(10)),
            ],
        ),
    ),
}
READS = [
    pb.RangeRequest(**ALL),
    pb.RangeRequest(**ALL, limit=3),
    pb.RangeRequest(**ALL, count_only=True),
    pb.RangeRequest(**ALL, keys_only=True),
    pb.RangeRequest(**ALL, sort_target="VERSION", min_create_revision=1),
    *(pb.RangeRequest(key=key) for key in (b"k00", b"k00a", b"k10")),
]
COMPARES = [
    pb.Compare(**ALL, target="VALUE", value=b"old"),
    pb.Compare(key=b"k10", target="VERSION", version=1),
    pb.Compare(key=b"k10", target="LEASE", lease=LEASE),
    pb.Compare(key=b"k00a", target="CREATE", create_revision=0),
]


class Scenario:
    """A member with 40 keys on a lease, whose steps take three keys."""

    def __init__(self, *, late=True):
        self.backend = MemoryBackend()
        self.single = Single(self.backend, Limits(), late=late)
        self.member, self.store = self.single.member, self.single.applier.store
        self.machine = self.member.machine
        self.store.slice_keys = 3 if late else 1000
        self.single.propose(
            Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=LEASE, TTL=60).SerializeToString()
        )
        for key in random.Random(1).sample(KEYS, len(KEYS)):
            self.single.propose(
                Kind.PUT, pb.PutRequest(key=key, value=b"old", lease=LEASE).SerializeToString()
            )
        self.hub = WatchHub(
            self.store,
            cluster_id=1,
            member_id=1,
            max_request_bytes=1 << 20,
            progress_interval=1.0,
            random=random.Random(1),
        )
        self.store.on_events = lambda first, changes: self.hub.note(first, changes, 1)
        self.machine.publish = self.hub.fan_out
        self.hub.on_behind = lambda: None
        self.results = []

    def pauses(self, name):
        """Propose an entry, and yield whenever it is half applied."""
        kind, request = ENTRIES[name]
        self.member.propose(kind, request.SerializeToString(), self.results.append)
        while self.single._due:
            self.single._due.pop(0)()
            if self.machine.unfinished:
                yield

    def half_written(self, name):
        for _ in self.pauses(name):
            if self.store.half_written:
                return
        pytest.fail("it never paused after a write")

    def seen(self):
        store = self.store
        return (
            self.member.applied_index,
            [run_to_end(range_response_steps(store, read)) for read in READS],
            [
                run_to_end(read_only_response_steps(store, pb.TxnRequest(compare=[one])))
                for one in COMPARES
            ],
            [(created(store, key), modified(store, key)) for key in (*KEYS, b"k00a")],
            drain(first_created_steps(store, b"k", b"l")),
            store.hash_kv(0),
            self.single.applier.lessor.exists(LEASE),
        )

    def watch(self, **options):
        stream = self.hub.stream(lambda: None)
        stream.create(pb.WatchCreateRequest(**{**ALL, **options}), 1, 0.0)
        stream.take(1 << 20)
        return stream

    def events(self, stream):
        while self.hub.catch_up():
            pass
        return [
            list(pb.WatchResponse.FromString(r).events) for r in unframed(stream.take(1 << 20)[0])
        ]


each_entry = pytest.mark.parametrize("name", ENTRIES)


@each_entry
def test_readers_see_nothing_until_the_entry_is_what_it_would_be_in_one_step(name):
    scenario, plain = Scenario(), Scenario(late=False)
    before, pauses = scenario.seen(), 0
    for _ in scenario.pauses(name):
        pauses += 1
        assert scenario.seen() == before
        assert not scenario.results
    assert pauses > 20
    assert not list(plain.pauses(name))
    assert scenario.seen() == plain.seen() != before
    assert scenario.results == plain.results


@each_entry
def test_watchers_get_the_whole_entry_in_one_response_whenever_they_began(name):
    plain = Scenario(late=False)
    stream = plain.watch(prev_kv=True)
    list(plain.pauses(name))
    (wanted,) = plain.events(stream)
    scenario = Scenario()
    streams, revision = [scenario.watch(prev_kv=True)], scenario.store.revision
    for _ in scenario.pauses(name):
        streams.append(scenario.watch(prev_kv=True))
        past = scenario.watch(key=b"k10", range_end=b"", start_revision=1)
        assert [len(events) for events in scenario.events(past)] == [1]
        past.close()
        assert not any(scenario.events(stream) for stream in streams)
    streams.append(scenario.watch(prev_kv=True, start_revision=revision + 1))
    assert [scenario.events(stream) for stream in streams] == [[wanted]] * len(streams)


@each_entry
def test_a_commit_waits_for_the_end_of_the_entry(name):
    scenario = Scenario()
    scenario.half_written(name)
    frozen = []
    scenario.machine.between_entries(lambda: frozen.append(scenario.member.begin_commit()))
    assert not frozen
    scenario.single.run()
    frozen[0]()
    scenario.member.end_commit()
    assert scenario.member.durable.index == scenario.member.applied_index
    assert Store(scenario.backend.crash()).hash_kv(0) == scenario.store.hash_kv(0)


@each_entry
def test_a_stop_finishes_the_entry(name):
    scenario, plain = Scenario(), Scenario(late=False)
    scenario.half_written(name)
    scenario.member.stop()
    list(plain.pauses(name))
    assert (scenario.seen(), scenario.results) == (plain.seen(), plain.results)


def test_a_snapshot_ends_the_entry_and_its_caller_hears_so():
    scenario = Scenario()
    scenario.half_written("delete")
    looked = []
    scenario.machine.between_entries(lambda: looked.append(scenario.machine.unfinished))
    scenario.machine.replace(scenario.member.durable._replace(index=1000))
    scenario.machine.replaced()
    assert (scenario.results, looked) == ([OUTCOME_UNKNOWN], [False])
    assert not scenario.machine.step(0.0)


def test_a_large_batch_refuses_no_write_but_a_backlog_that_stays_does():
    single = Single(MemoryBackend(), Limits(), late=True)
    member, body = single.member, pb.PutRequest(key=b"k", prev_kv=True).SerializeToString()
    for _ in range(MAX_APPLY_LAG + 100):
        member.propose(Kind.PUT, body, lambda result: None)
    while member.raft.commit_index - member.applied_index <= MAX_APPLY_LAG:
        single._due.pop(0)()
    for _ in range(2):
        member.propose(Kind.PUT, body, lambda result: None)
        member.tick(0.0)
    with pytest.raises(EtcdError) as refused:
        member.propose(Kind.PUT, body, lambda result: None)
    assert refused.value.status is REQUEST_TOO_MANY_REQUESTS


def test_a_new_leader_renews_while_it_applies_what_its_predecessor_has_left():
    """Only leases that those entries end or shorten have to wait for them."""
    scenario = Scenario()
    member, lessor = scenario.member, scenario.single.applier.lessor
    kept, expired, shortened, revoked, unknown = leases = [11, 12, 13, 14, 15]
    for lease in leases[:-1]:
        request = pb.LeaseGrantRequest(ID=lease, TTL=9)
        scenario.single.propose(Kind.LEASE_GRANT, request.SerializeToString())
    scenario.half_written("delete")
    for kind, body in (
        (Kind.LEASE_EXPIRE, encoding.encode_expiry(expired, lessor.grant_of(expired))),
        (
            Kind.LEASE_CHECKPOINT,
            encoding.encode_checkpoints([(shortened, lessor.grant_of(shortened), 1)]),
        ),
        (Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=revoked).SerializeToString()),
    ):
        member.propose_as_leader(kind, body)
    lessor.demote()  # as a new leader's is, until it has applied its own first entry
    while member.raft.commit_index < member.raft.last_index:
        scenario.single._due.pop(0)()
    answers = []
    LeaseKeeper(member, lambda: 0.0).renew(
        [kept, expired, shortened, revoked, unknown], answers.append
    )
    member.process_ready()
    assert scenario.machine.unfinished
    assert answers == [[9, *[RENEW_EXPIRED] * 4]]
