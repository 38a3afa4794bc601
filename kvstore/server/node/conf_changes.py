"""Queues conf changes and proposes them one at a time, in order of arrival.

Raft refuses a conf change until the previous one is applied, and may lose one that a follower
forwards. A client must still get a success or an error. So the leader queues changes here, and the
member that the client called resends its change until it is applied. A duplicate has no effect: the
change is already made, or the id is barred.

`Member` drives the queue and passes `now`; nothing here blocks or reads a clock.
"""

from collections.abc import Callable
from dataclasses import dataclass

from kvstore.api.errors import (
    MEMBER_NOT_ENOUGH_STARTED,
    REQUEST_TOO_MANY_REQUESTS,
    TIMEOUT,
    EtcdError,
    Status,
)
from kvstore.server.membership import changes
from kvstore.server.node.request import HEADER, HEADER_SIZE, Kind, encode
from raft import (
    ConfChange,
    ConfChangeType,
    DropReason,
    ProposalDropped,
    Raft,
    Role,
    decode_conf_change,
)

MAX_WAITING = 64
"""Maximum number of queued changes: requested from this member, or forwarded to it as leader.
Further ones are refused."""
RETRY_S = 1.0
"""Time after which a forwarded change that is not applied yet is sent again."""

Done = Callable[[bytes | Status], None]


@dataclass(slots=True)
class _LocalChange:
    """A change that a client requested from this member."""

    change: ConfChange
    done: Done
    sent_at: float | None = None
    """When it was last proposed or forwarded; None if not yet to the current leader."""
    ever_sent: bool = False


def build(kind: int, request_id: int, body: bytes) -> ConfChange:
    """Return the conf change for adding, removing or promoting a member.

    Raises ValueError, KeyError or TypeError for anything else.
    """
    if kind == Kind.MEMBER_ADD:
        info, _ = changes.decode_add(body)
        change_type = ConfChangeType.ADD_LEARNER if info.is_learner else ConfChangeType.ADD_VOTER
        change = (change_type, info.id)
    elif kind == Kind.MEMBER_REMOVE:
        change = (ConfChangeType.REMOVE, changes.decode_id(body))
    elif kind == Kind.MEMBER_PROMOTE:
        change = (ConfChangeType.ADD_VOTER, changes.decode_id(body))
    else:
        raise ValueError(f"request kind {kind} changes no voters")
    return ConfChange((change,), context=encode(kind, body, number=request_id))


def read(data: bytes) -> ConfChange | None:
    """Decode a forwarded conf change. Returns None unless it is exactly what `build` produces."""
    try:
        change = decode_conf_change(data)
        kind, _, _, request_id = HEADER.unpack_from(change.context)
        built = build(kind, request_id, change.context[HEADER_SIZE:])
    except MemoryError:
        raise  # other members may be able to read it, so it must not be skipped
    except Exception:
        return None
    return change if built == change else None


def request_id_of(change: ConfChange) -> int:
    return int(HEADER.unpack_from(change.context)[3])


class ChangeQueue:
    """The conf changes that wait on this member.

    Attributes:
        has_work: whether to call `start`. Whatever queues a change must set it.
    """

    def __init__(self) -> None:
        self.has_work = False
        self._own: dict[int, _LocalChange] = {}
        self._leader_queue: dict[int, ConfChange] = {}
        """Leader only: queued changes. The first may already be in the log."""
        self._proposed = (0, 0)
        """Term and request id of the change that this leader has in the log, unapplied."""

    def __len__(self) -> int:
        return len(self._own)

    def add(self, change: ConfChange, done: Done) -> int:
        """Queue a change requested from this member and return its request id.

        Raises REQUEST_TOO_MANY_REQUESTS.
        """
        if len(self._own) >= MAX_WAITING:
            raise EtcdError(REQUEST_TOO_MANY_REQUESTS)
        request_id = request_id_of(change)
        self._own[request_id] = _LocalChange(change, done)
        self.has_work = True
        return request_id

    def forget(self, request_id: int) -> None:
        """Stop resending a change whose caller has gone. It may still be applied."""
        self._own.pop(request_id, None)
        if request_id != self._proposed[1]:
            self._leader_queue.pop(request_id, None)

    def forwarded(self, change: ConfChange) -> None:
        """Queue a change forwarded to this leader. If the queue is full, the sender must retry."""
        if len(self._leader_queue) < MAX_WAITING:
            self._leader_queue.setdefault(request_id_of(change), change)
            self.has_work = True

    def start(self, raft: Raft, now: float) -> None:
        """Propose the next change if this member leads. Otherwise forward changes to the leader."""
        self.has_work = bool(self._own or self._leader_queue)
        if not self.has_work or not raft.leader:
            return
        if raft.role is Role.LEADER:
            self._start_as_leader(raft, now)
            return
        for pending in list(self._own.values()):
            if pending.sent_at is None or now - pending.sent_at >= RETRY_S:
                try:
                    raft.propose_conf_change(pending.change)
                except ProposalDropped:
                    return
                pending.sent_at = now
                pending.ever_sent = True

    def _start_as_leader(self, raft: Raft, now: float) -> None:
        for request_id, pending in self._own.items():
            if pending.sent_at is None:
                pending.sent_at = now
                self._leader_queue.setdefault(request_id, pending.change)
        while self._leader_queue and self._proposed[0] != raft.term:
            request_id, change = next(iter(self._leader_queue.items()))
            try:
                raft.propose_conf_change(change)
            except ProposalDropped as dropped:
                if dropped.reason is not DropReason.CONF_CHANGE_INVALID:
                    return  # retry later: another change is pending, or the leadership is moving
                # Only removing the last voter is invalid. `finish` answers a caller on this member;
                # one on another member gets no response from here.
                del self._leader_queue[request_id]
                self.finish(request_id, MEMBER_NOT_ENOUGH_STARTED)
                continue
            self._proposed = (raft.term, request_id)
            if request_id in self._own:
                self._own[request_id].ever_sent = True

    def applied(self, request_id: int) -> Done | None:
        """Remove a change whose entry was applied or refused. Return its caller's callback."""
        self._leader_queue.pop(request_id, None)
        if request_id == self._proposed[1]:
            self._proposed = (0, 0)
        pending = self._own.pop(request_id, None)
        return pending.done if pending is not None else None

    def finish(self, request_id: int, error: Status) -> None:
        pending = self._own.pop(request_id, None)
        if pending is not None:
            pending.done(error)

    def leader_changed(self) -> None:
        """Start over with the new leader. Other members resend their changes to it themselves."""
        self._leader_queue.clear()
        self._proposed = (0, 0)
        for pending in self._own.values():
            pending.sent_at = None

    def snapshot_installed(self) -> None:
        """Fail the changes already sent, after a snapshot was installed. The snapshot may include
        them, and then no entry will ever report them."""
        for request_id in [i for i, pending in self._own.items() if pending.ever_sent]:
            self.finish(request_id, TIMEOUT)

    def stop(self, error: Status) -> None:
        for request_id in list(self._own):
            self.finish(request_id, error)
