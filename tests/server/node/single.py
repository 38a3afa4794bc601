"""A cluster of one member with real parts: its log is durable at once, time is a number.

What lives here: `Single`, for tests of the member core that need no second member. Whatever the
core wants run soon is run before a call returns.
"""

import random
from collections.abc import Callable, Sequence

from kvstore.api.errors import Status
from kvstore.pb import rpc_pb2
from kvstore.server.lease.lessor import Lessor
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.mvcc.store import Store
from kvstore.server.node.applied import store_applied
from kvstore.server.node.member import Limits
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.scheduling.scheduler import Scheduler
from kvstore.server.storage.backend.contract import Backend
from kvstore.server.storage.wal.log import Batch
from raft import Config, ConfState, HardState, Message, Raft, SnapshotMeta
from tests.server.scheduling.processor import always_late
from tests.server.standalone import new_applier, new_member

MEMBER_ID = 0x5157


class Single:
    """One leader; `propose` returns the answer, or the error, of an entry once it is applied."""

    def __init__(
        self,
        backend: Backend,
        limits: Limits,
        clock: Callable[[], float] = lambda: 0.0,
        nonce: int = 1,
        later: Callable[[float, Callable[[], None]], object] | None = None,
        *,
        late: bool = False,
        processor_time: Callable[[], float] | None = None,
    ) -> None:
        """`late`: there is never time, so all work pauses wherever it can."""
        self.batches: list[int] = []
        """Number of entries in each batch of the log."""
        self._due: list[Callable[[], None]] = []
        self.hold = False
        """While set nothing becomes durable, so nothing is applied."""
        self._held: list[int] = []
        applied = SnapshotMeta(0, 0, ConfState(voters=(MEMBER_ID,)))
        store_applied(backend, applied)
        backend.commit()
        store = Store(backend)
        cluster = Cluster.write(backend, 1, [MemberInfo(MEMBER_ID, "m", ("http://m",))])
        self.applier = new_applier(store, Lessor(backend, min_ttl=1), cluster)
        raft = Raft(
            Config(id=MEMBER_ID, election_tick=10, heartbeat_tick=1, detect_rollbacks=True),
            hard_state=HardState(0, 0, 0),
            snapshot=applied,
            entries=[],
            applied=0,
            random=random.Random(1),
        )
        raft.start_tagging()
        scheduler = always_late(self._due.append) if late else None
        if processor_time is not None:
            scheduler = Scheduler(processor_time, self._due.append)
        self.member = new_member(
            raft,
            self.applier,
            backend,
            applied=applied,
            log_writer=self,
            network=self,
            snapshots=self,
            schedule=self._due.append,
            first_change_id=1,
            nonce=nonce,
            limits=limits,
            now=0.0,
            clock=clock,
            later=later,
            scheduler=scheduler,
        )
        raft.campaign()
        self.member.wake()
        self.run()
        assert self.member.is_leader

    def run(self) -> None:
        """Do what is due."""
        while self._due:
            self._due.pop(0)()

    def release_held(self) -> None:
        """Let everything held become durable."""
        self.hold = False
        held, self._held = self._held, []
        if held:
            self.member.persisted(held[-1])
        self.run()

    def start(self, kind: Kind, request: bytes) -> list[Result]:
        """Propose; the list gets the result when there is one."""
        results: list[Result] = []
        self.member.propose(kind, request, results.append)
        self.run()
        return results

    def propose(self, kind: Kind, request: bytes) -> Result:
        (result,) = self.start(kind, request)
        return result

    def put(self, key: bytes, value: bytes) -> Result:
        request = rpc_pb2.PutRequest(key=key, value=value)
        return self.propose(Kind.PUT, request.SerializeToString())

    def commit(self) -> None:
        """Commit the backend as the server does."""
        write = self.member.begin_commit()
        if write is not None:
            write()
            self.member.end_commit()

    # LogWriter, Network, Snapshots.

    def submit(self, token: int, batch: Batch) -> None:
        self.batches.append(len(batch.entries))
        if self.hold:
            self._held.append(token)
        else:
            self._due.append(lambda: self.member.persisted(token))

    def release(self, index: int) -> None:
        pass

    def send(self, messages: Sequence[Message] | Message) -> None:
        raise AssertionError(f"a single member sends nothing: {messages}")

    def reaches(self, peer: int) -> bool:
        raise AssertionError(f"a single member forwards nothing to {peer:x}")

    def install(self, meta: SnapshotMeta) -> None:
        raise AssertionError("a single member installs nothing")


def is_error(result: Result, error: Status) -> bool:
    """Whether a result is this error of the catalogue."""
    return result == error
