"""One real member of three, whose test plays the other two and so decides what its log holds."""

import math
from collections import deque
from random import Random

from kvstore.pb import auth_pb2
from kvstore.pb import rpc_pb2 as pb
from kvstore.server.apply.users import encode_operation
from kvstore.server.auth.tokens import Identity
from kvstore.server.formats import LEVEL
from kvstore.server.lease.lessor import Lessor
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.mvcc.store import Store
from kvstore.server.node.as_user import SERVER, encode_as
from kvstore.server.node.bootstrap import FIRST_HARD_STATE, first_position
from kvstore.server.node.member import Limits
from kvstore.server.node.request import Kind, encode
from kvstore.server.scheduling.scheduler import Scheduler
from kvstore.server.storage.backend.memory import MemoryBackend
from raft import NORMAL, Config, Message, MessageKind, Raft
from raft.rollbacks import TERM_MASK
from tests.server.standalone import new_applier, new_member

CLUSTER_ID = 9
OWN, PEER, THIRD = VOTERS = (1, 2, 3)
TAG = TERM_MASK + 1
RESPONSES = {
    MessageKind.PRE_VOTE: MessageKind.PRE_VOTE_RESPONSE,
    MessageKind.VOTE: MessageKind.VOTE_RESPONSE,
    MessageKind.APPEND: MessageKind.APPEND_RESPONSE,
    MessageKind.HEARTBEAT: MessageKind.HEARTBEAT_RESPONSE,
}


class Replica:
    """It starts as a follower of `PEER`. A request is a pair of a kind and a body.

    Attributes:
        late: while set, there is never time, and only `step` applies entries.
        sent: messages that `PEER` has not answered.
    """

    def __init__(self, *, following=True, clock=lambda: 0.0, checkpoint_s=math.inf, **limits):
        self.late, self.sent = False, []
        self._due, self._jobs, self._processor_s = deque(), deque(), 0.0
        self.backend = backend = MemoryBackend()
        members = [MemberInfo(i, f"m{i}", (f"http://m{i}:1",)) for i in VOTERS]
        self.cluster = Cluster.write(backend, CLUSTER_ID, members)
        self.cluster.raise_level(LEVEL)
        self.store = Store(backend)
        self.lessor = Lessor(backend, min_ttl=1, checkpoint_interval_s=checkpoint_s)
        self.applier = new_applier(self.store, self.lessor, self.cluster)
        first = first_position(VOTERS)
        self.raft = Raft(
            Config(id=OWN, detect_rollbacks=True),
            hard_state=FIRST_HARD_STATE,
            snapshot=first,
            entries=[],
            applied=first.index,
            random=Random(1),
        )
        self.raft.start_tagging()
        self.member = new_member(
            self.raft,
            self.applier,
            backend,
            applied=first,
            log_writer=self,
            network=self,
            snapshots=self,
            schedule=self._due.append,
            first_change_id=1,
            nonce=1,
            limits=Limits(**limits),
            now=0.0,
            clock=clock,
            scheduler=Scheduler(self._processor_time, self._jobs.append),
        )
        self.machine = self.member.machine
        if following:
            self.follow()
            self.commit(*self.forwarded())  # begins its session

    def _processor_time(self):
        self._processor_s += self.late
        return self._processor_s

    def run(self):
        """Do what is due."""
        self.member.scheduler.renew()
        while work := self._due or (not self.late and self._jobs):
            work.popleft()()

    def step(self):
        """Give a late member one step. Return how many entries it has applied."""
        before = self.member.applied_index
        self._jobs.popleft()()
        self.run()
        return self.member.applied_index - before

    def catch_up(self):
        self.late = False
        self.run()

    def receive(self, kind, **fields):
        self.member.receive(Message(kind, OWN, PEER, **{"term": self.raft.term, **fields}))
        self.run()

    # As a follower.

    def follow(self):
        """Let `PEER` begin a new term."""
        self.commit(b"", term=self.raft.term + 1)

    def commit(self, *entries, term=None):
        """Append and commit entries in one message. Bytes stand for a normal entry."""
        term, last = term or self.raft.term, self.raft.last_index
        typed = [(NORMAL, each) if isinstance(each, bytes) else each for each in entries]
        self.receive(
            MessageKind.APPEND,
            term=term,
            index=last,
            log_term=self.raft.log.term_at(last),
            entries=[(TAG | term, *each) for each in typed],
            commit=last + len(entries),
        )

    def replay(self, *requests):
        """Commit requests for which no caller waits here."""
        self.commit(*(encode(*request) for request in requests))

    def forwarded(self):
        """Take the entries that the member has proposed to its leader."""
        self.run()
        sent, self.sent = self.sent, []
        return [entry[1:] for m in sent if m.kind == MessageKind.PROPOSE for entry in m.entries]

    def ask(self, *requests):
        """Propose requests and commit them together. The list gets their results."""
        results = []
        for kind, body in requests:
            changes = kind in (Kind.MEMBER_ADD, Kind.MEMBER_REMOVE, Kind.MEMBER_PROMOTE)
            propose = self.member.propose_change if changes else self.member.propose
            propose(kind, body, results.append)
        self.commit(*self.forwarded())
        return results

    def enable_auth(self):
        """Add root, and alice, who may use the keys from a to b. Return her identity."""
        keys = auth_pb2.Permission(permType="READWRITE", key=b"a", range_end=b"c")
        self.replay(
            auth("UserAdd", name="root"),
            auth("UserGrantRole", user="root", role="root"),
            auth("UserAdd", name="alice"),
            auth("RoleAdd", name="some"),
            auth("RoleGrantPermission", name="some", perm=keys),
            auth("UserGrantRole", user="alice", role="some"),
            ENABLE,
        )
        return Identity("alice", self.applier.users.store.revision)

    # As a leader.

    def lead(self):
        self.raft.campaign()
        self.member.wake()
        self.agree()
        assert self.member.is_leader

    def agree(self, rounds=100):
        """Let `PEER` accept what the member has sent, and what it sends in response."""
        self.run()
        for _ in range(rounds):
            sent, self.sent = self.sent, []
            for m in sent:
                if m.kind in RESPONSES:
                    index = m.index + len(m.entries)
                    self.receive(RESPONSES[m.kind], term=m.term, index=index, context=m.context)

    # LogWriter, Network, Snapshots.

    def submit(self, token, batch):
        self._due.append(lambda: self.member.persisted(token))

    def send(self, messages):
        self.sent += [message for message in messages if message.to == PEER]

    def reaches(self, peer):
        return True

    def install(self, meta):
        """Take the present state for the snapshot's."""
        self.applier.sessions.store(self.backend)


def put(key=b"a", value=b"v", **options):
    return Kind.PUT, pb.PutRequest(key=key, value=value, **options).SerializeToString()


def delete(key=b"a", **options):
    return Kind.DELETE_RANGE, pb.DeleteRangeRequest(key=key, **options).SerializeToString()


def txn(compare=(), success=(), failure=()):
    request = pb.TxnRequest(compare=compare, success=success, failure=failure)
    return Kind.TXN, request.SerializeToString()


def absent(key=b"a"):
    return pb.Compare(key=key, target="MOD", mod_revision=0)


def put_op(key=b"a", value=b"v", **options):
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, **options))


def get_op(key=b"a", **options):
    return pb.RequestOp(request_range=pb.RangeRequest(key=key, **options))


def compact(revision):
    return Kind.COMPACT, pb.CompactionRequest(revision=revision).SerializeToString()


def grant(lease, ttl=10):
    return Kind.LEASE_GRANT, pb.LeaseGrantRequest(ID=lease, TTL=ttl).SerializeToString()


def revoke(lease):
    return Kind.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease).SerializeToString()


def alarm(action):
    request = pb.AlarmRequest(action=action, memberID=PEER, alarm="NOSPACE")
    return Kind.ALARM, request.SerializeToString()


def auth(operation, **fields):
    message = getattr(pb, f"Auth{operation.removeprefix('Auth')}Request")
    return Kind.AUTH, encode_operation(operation, message(**fields))


def sent_by(identity, request):
    return Kind.AS_USER, encode_as(identity, *request)


ENABLE, DISABLE = (sent_by(SERVER, auth(name)) for name in ("AuthEnable", "AuthDisable"))
