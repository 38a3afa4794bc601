"""Simple transactions take the fast path, and nobody can tell the difference."""

from collections import Counter, defaultdict
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.errors import PERMISSION_DENIED, Status
from kvstore.pb import rpc_pb2
from kvstore.pb.auth_pb2 import Permission
from kvstore.server.apply import fast_path
from kvstore.server.apply.applier import Applier
from kvstore.server.apply.users import encode_operation
from kvstore.server.auth.tokens import Identity
from kvstore.server.mvcc.steps import SLICE_BYTES
from kvstore.server.mvcc.store import Changes
from kvstore.server.node import fast_writes
from kvstore.server.node.as_user import UNCHECKED, encode_as
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.services import kv
from kvstore.server.storage.backend.contract import REVISIONS
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.harness.kv_member import delete_op, put_op, range_op
from tests.harness.scenario import SCENARIOS, Scenario
from tests.harness.scenario_users import carry_out, change, log_in
from tests.harness.txn_bodies import ENCODINGS, KEYS, LEASES, txn_body
from tests.simulated_cluster.busy import reads_held

TXN, RANGE = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Range"
BURSTS, BURST_TXNS = 5, 8


class Client:
    """A connection (`Caller`) that notes its answers."""

    def __init__(self, peer: str = "client") -> None:
        self.peer = peer
        self.streams: dict[int, Any] = {}
        self.results: dict[int, Result] = {}

    def send_response(self, number: int, message: bytes) -> None:
        self.results[number] = message

    def refuse(self, number: int, status: Status) -> None:
        self.results[number] = status


class Server:
    """A leader with two leases and some history. With `auth`, "user" may write the keys from a to
    e, and read those and "read"."""

    def __init__(self, *, auth: bool = False, members: int = 1) -> None:
        self.scenario = scenario = Scenario(
            0, members=members, around=RandomConfig(real_sizes=True)
        )
        self.node, self.parts = scenario.leader, scenario.leader.parts
        self.client, self.sent, self.tokens = Client(), 0, dict[str, str]()
        self.events: list[object] = []
        for node in scenario.nodes:  # past the simulator's checks, which need values to be unique
            node.parts.store.on_events = partial(node.parts.core.hub.note, raft_term=1)
        self.parts.store.on_events = self._note
        for lease in LEASES:
            self.own(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600))
        for key, lease in (b"a", 0), (b"x", LEASES[1]), (b"b", LEASES[0]), (b"a", 0):
            self.own(Kind.PUT, rpc_pb2.PutRequest(key=key, value=b"first", lease=lease))
        self.settle()
        if auth:
            change(scenario, "RoleAdd", name="user")
            both = Permission(permType=Permission.READWRITE, key=b"a", range_end=b"e")
            for permission in both, Permission(key=b"read"):
                change(scenario, "RoleGrantPermission", name="user", perm=permission)
            for name in "root", "user":
                change(scenario, "UserAdd", name=name, hashedPassword="unused")
                change(scenario, "UserGrantRole", user=name, role=name)
            change(scenario, "AuthEnable")
            self.tokens = {name: log_in(scenario, name) for name in ("root", "user")}

    def _note(self, first: int, changes: Changes) -> None:
        self.events += enumerate(changes, first)
        self.parts.core.hub.note(first, changes, 1)

    def _next(self) -> Callable[[Result], None]:
        self.sent += 1
        return partial(self.client.results.__setitem__, self.sent)

    def own(self, kind: Kind, request: Any) -> None:
        """Propose a request of the server's own."""
        self.node.enter(partial(self.node.propose, kind, request.SerializeToString(), self._next()))

    def call(
        self, body: bytes, user: str = "", client: Client | None = None, path: str = TXN
    ) -> None:
        """Send a request as a client does."""
        router, token = self.parts.router, self.tokens.get(user)
        plan = router.plan(path, {b"token": token.encode()} if token else {})
        self.sent += 1
        self.node.enter(partial(router.call, plan, client or self.client, self.sent, b"", body))

    def propose(self, kind: Kind, body: bytes, who: Identity | None) -> None:
        """Put a request into the log without any check, as another member might."""
        if who is not None:
            kind, body = Kind.AS_USER, encode_as(who, kind, body)
        self.node.enter(partial(self.node.member.propose, kind, body, self._next()))

    def settle(self) -> None:
        self.scenario.until(lambda: len(self.client.results) == self.sent)

    def state(self) -> dict[str, object]:
        """Return all that the two paths must agree on."""
        store, machine = self.parts.store, self.node.member.machine
        method: Any = self.parts.router.methods[TXN]
        timings = [self.parts.core.timings[Kind.TXN], method.serve.__self__.read_only_txn_times]
        histograms = [histogram for t in timings for histogram in (t.ok, t.failed)]
        histograms += [*machine.apply_times.ok.values(), *machine.apply_times.failed.values()]
        others = [node.parts for node in self.scenario.followers]
        applied = machine.applied_index
        self.scenario.until(lambda: all(other.member.applied_index == applied for other in others))
        return {
            "followers, which answer nobody": [
                (o.store.hash_kv(0), o.store.txns, list(map(o.lessor.lease_of, KEYS)))
                for o in others
            ],
            "results": self.client.results,
            "events": self.events,
            "stored": list(store.backend.scan(REVISIONS, b"", None)),
            "hash": store.hash_kv(0),
            "reads": [store.live_fields([key]) for key in store.index.live],
            "leases": [sorted(self.parts.lessor.keys(lease)) for lease in LEASES],
            "store's counters": (store.txns, store.puts, store.put_bytes, store.ranges),
            "deletions": store.deletes,
            "calls": (method.started, method.received, method.handled),
            "timed": [sum(histogram.counts) for histogram in histograms],
            "applied": applied,
        }


def play(seed: int, *, auth: bool, checked: bool) -> dict[str, object]:
    """Send bursts of transactions, through the service if `checked`, with changes in between."""
    random, server = Random(seed), Server(auth=auth, members=1 if checked else 2)
    server.parts.core.max_txn_ops = random.choice([2, 128, 128])
    for burst in range(BURSTS):
        for _ in range(BURST_TXNS):
            body = txn_body(random, random.choice(["canonical", *ENCODINGS]))
            user = random.choice(["root"] * 3 + ["user"] * 8 + [""])
            if checked:
                server.call(body, user)
                continue
            revision = server.parts.core.callers.revision
            revision = random.choice([revision] * 10 + [max(revision - 1, 0), UNCHECKED])
            who = Identity(user, revision) if user and (auth or random.random() < 0.1) else None
            if random.random() < 0.2:
                put = rpc_pb2.PutRequest(key=random.choice(KEYS[:4]), value=b"plain")
                server.propose(Kind.PUT, put.SerializeToString(), who)
            server.propose(Kind.TXN, body, who)
        server.settle()
        disturb(random, server, late=burst >= 2)
        server.settle()
    return server.state()


def disturb(random: Random, server: Server, *, late: bool) -> None:
    """Change what the next transactions find. Most refuse everything, so those only come `late`."""
    match random.randrange(12 if late else 4):
        case 0:
            server.own(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=random.randint(3, 6)))
        case 1 | 2:
            server.own(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=random.choice(KEYS[:3])))
        case 4:
            alarm = random.choice([rpc_pb2.NOSPACE, rpc_pb2.CORRUPT])
            server.own(Kind.ALARM, rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm=alarm))
        case 5:
            server.node.member.quota.limit = 1
        case 6 if server.tokens:
            revoke = rpc_pb2.AuthUserRevokeRoleRequest(name="user", role="user")
            carry_out(server.scenario, encode_operation("UserRevokeRole", revoke))  # may be refused


@pytest.mark.medium
def test_both_paths_agree() -> None:
    """Same responses, errors, events, data, hashes, leases and counters, whatever is sent."""
    counts: defaultdict[tuple[bool, bool], Counter[str]] = defaultdict(Counter)

    @given(seed=st.integers(0, 1 << 32), auth=st.booleans(), checked=st.booleans())
    def agree(seed: int, auth: bool, checked: bool) -> None:
        taken = counts[auth, checked]
        taken["sent"] += BURSTS * BURST_TXNS

        def count(name: str, original: Callable[..., bytes | None], *args: Any) -> bytes | None:
            body = original(*args)
            taken[name] += body is not None
            return body

        with pytest.MonkeyPatch.context() as patch:
            for module in kv, fast_writes:
                patch.setattr(module, "parse_simple", lambda *_: None)
            general = play(seed, auth=auth, checked=checked)
        with pytest.MonkeyPatch.context() as patch:
            begin, read = Applier.begin_txn, fast_path.read_only_response
            patch.setattr(Applier, "begin_txn", lambda *args: count("applied", begin, *args))
            patch.setattr(fast_path, "read_only_response", partial(count, "read", read))
            delete = partial(count, "deleted", Applier._delete_key)
            patch.setattr(Applier, "_delete_key", lambda *args: delete(*args))
            assert play(seed, auth=auth, checked=checked) == general
        while SCENARIOS:
            SCENARIOS.pop().simulation.close()

    agree()
    for (_, checked), taken in counts.items():
        assert taken["applied"] > taken["sent"] / 10, counts
        assert not checked or taken["read"] > taken["sent"] / 25, counts
    assert sum(taken["deleted"] for taken in counts.values()), counts


@pytest.mark.parametrize("auth", [False, True])
def test_both_paths_agree_on_what_kubernetes_sends_to_delete_a_key(auth: bool) -> None:
    """It gets the key with a limit of 1, and deletes it if it still has that revision."""

    def delete_all() -> dict[str, object]:
        server = Server(auth=auth, members=2)
        for key in b"a", b"b", b"c", b"read", b"x":
            get = rpc_pb2.RangeRequest(key=key, limit=1).SerializeToString()
            record = server.parts.store.index.records.get(key)
            revision = record.revisions[-1] >> 1 if record else 0
            for wanted in revision + 1, revision, revision, 0:
                compare = rpc_pb2.Compare(key=key, target="MOD", mod_revision=wanted)
                request = rpc_pb2.TxnRequest(
                    compare=[compare], success=[delete_op(key)], failure=[range_op(key)]
                )
                server.call(get, "user", path=RANGE)
                server.settle()
                server.call(request.SerializeToString(), "user")
                server.settle()
        return server.state()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(kv.KVService, "fast_get", lambda *_: False)
        for module in kv, fast_writes:
            patch.setattr(module, "parse_simple", lambda *_: None)
        general = delete_all()
    assert delete_all() == general


def test_kubernetes_deletes_a_key_without_the_general_path(monkeypatch: pytest.MonkeyPatch) -> None:
    general: list[object] = []
    monkeypatch.setattr(kv.KVService, "_read", lambda *args: general.append(args))
    monkeypatch.setattr(Applier, "txn_steps", lambda *args: general.append(args))
    server = Server()
    server.call(rpc_pb2.RangeRequest(key=b"b", limit=1).SerializeToString(), path=RANGE)
    server.scenario.run(0.1)
    assert not general
    (found,) = rpc_pb2.RangeResponse.FromString(server.client.results[server.sent]).kvs
    compare = rpc_pb2.Compare(key=b"b", target="MOD", mod_revision=found.mod_revision)
    request = rpc_pb2.TxnRequest(compare=[compare], success=[delete_op(b"b")])
    server.call(request.SerializeToString())
    server.settle()
    assert (general, server.parts.store.get(b"b")) == ([], None)
    assert not server.parts.lessor.keys(LEASES[0])


@pytest.mark.parametrize("limit", [0, 1])
def test_a_token_may_expire_while_its_get_waits_for_the_read_index(limit: int) -> None:
    server = Server(auth=True, members=3)
    server.call(rpc_pb2.RangeRequest(key=b"a", limit=limit).SerializeToString(), "user", path=RANGE)
    assert server.sent not in server.client.results
    users = server.parts.applier.users
    now = users.token_time
    users.token_time = lambda: now() + 100_000
    server.settle()
    (found,) = rpc_pb2.RangeResponse.FromString(server.client.results[server.sent]).kvs
    assert found.value == b"first"


def test_a_get_does_not_see_a_paused_write() -> None:
    server = Server()
    server.parts.store.begin().put(b"a", b"half", 0)
    server.parts.store.pause_write()
    server.call(rpc_pb2.RangeRequest(key=b"a", serializable=True).SerializeToString(), path=RANGE)
    server.settle()
    (found,) = rpc_pb2.RangeResponse.FromString(server.client.results[server.sent]).kvs
    assert found.value == b"first"


def test_a_simple_read_does_not_see_a_paused_write() -> None:
    server = Server()
    store = server.parts.store
    compare = rpc_pb2.Compare(key=b"a", version=2)
    read = rpc_pb2.TxnRequest(compare=[compare], success=[range_op(b"a", serializable=True)])
    server.call(read.SerializeToString())
    store.begin().put(b"a", b"half", 0)
    store.pause_write()
    server.call(read.SerializeToString())
    assert server.client.results[server.sent] == server.client.results[server.sent - 1]


def test_a_simple_read_is_checked_again_in_its_turn() -> None:
    server = Server(auth=True)
    with reads_held(server.parts.core.reader):
        server.call(rpc_pb2.TxnRequest(success=[range_op(b"a")]).SerializeToString(), "user")
        change(server.scenario, "UserRevokeRole", name="user", role="user")
    server.settle()
    assert server.client.results[server.sent] == PERMISSION_DENIED


def test_an_answer_of_more_than_a_slice_takes_the_general_path() -> None:
    server, value = Server(), bytes(SLICE_BYTES // 2)
    server.own(Kind.PUT, rpc_pb2.PutRequest(key=b"a", value=value))
    server.settle()
    store = server.parts.store
    assert fast_path.gets_response(store, [(b"a", 0, False)] * 2, succeeded=True) is None
    fails, gets = [rpc_pb2.Compare(key=b"a", version=0)], [range_op(b"a")] * 2
    for success in [], [put_op(b"a")]:
        request = rpc_pb2.TxnRequest(compare=fails, success=success, failure=gets)
        server.call(request.SerializeToString())
        server.settle()
        answer = rpc_pb2.TxnResponse.FromString(server.client.results[server.sent])
        assert [op.response_range.kvs[0].value for op in answer.responses] == [value] * 2
    assert (store.ranges, store.txns) == (4, 1)


def test_large_simple_transactions_end_their_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fast_writes, "BATCH_BYTES", 20 * fast_writes.OP_BYTES)
    server, batches = Server(), list[int]()
    server.parts.store.on_events = lambda first, changes: batches.append(len(changes))
    request = rpc_pb2.TxnRequest(success=[put_op(b"%d" % number) for number in range(10)])
    for _ in range(8):
        server.call(request.SerializeToString())
    server.settle()
    assert (sum(batches), max(batches)) == (8, 2)


@pytest.mark.parametrize(
    ("key_size", "value_size", "lease", "skipped"),
    [
        (123, 16_252, 0, True),
        (123, 16_253, 0, False),
        (124, 1, 0, False),
        (1, 0, 0, False),
        (1, 1, LEASES[0], False),
    ],
)
def test_applying_checks_the_permissions_that_release_0_4_checks(
    key_size: int, value_size: int, lease: int, skipped: bool
) -> None:
    server, key = Server(auth=True), b"z" * key_size
    request = rpc_pb2.TxnRequest(
        compare=[rpc_pb2.Compare(key=key, version=0)],
        success=[put_op(key, bytes(value_size), lease=lease)],
    )
    user = Identity("user", server.parts.core.callers.revision)
    server.propose(Kind.TXN, request.SerializeToString(), user)
    server.settle()
    assert (server.client.results[server.sent] != PERMISSION_DENIED) == skipped
