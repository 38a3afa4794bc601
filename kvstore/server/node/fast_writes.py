"""The state machine's fast path, for plain puts and simple transactions.

Such a write needs no protobuf parser and never pauses. It is applied in two halves. `begin` gives
it a revision and updates the key index, which is all that the next fast write reads. `finish` does
the rest for all begun writes together: it stores them, announces their events and answers them.

So the state machine must call `finish` before it applies any other entry, and before a batch ends.
"""

from kvstore.server.apply.applier import Applier
from kvstore.server.apply.operations import DELETE_COST
from kvstore.server.apply.simple import parse_simple
from kvstore.server.mvcc.keyvalue import long_put, plain_put
from kvstore.server.mvcc.steps import SLICE_BYTES, SLICE_KEYS
from kvstore.server.node import as_user
from kvstore.server.node.apply_times import ApplyTimes, Stopwatch
from kvstore.server.node.header import HeaderEncoder
from kvstore.server.node.proposals import Done, Proposals
from kvstore.server.node.request import HEADER_SIZE, Kind
from raft import EntryTerm

BATCH_BYTES = SLICE_BYTES
"""Byte limit of a batch. Only long puts, simple transactions and their responses count."""
OP_BYTES = SLICE_BYTES // SLICE_KEYS
"""Bytes that each operation or compare counts towards `BATCH_BYTES`."""

SHORT_S = 0.001
"""With ``--warning-apply-duration`` up to this, entries skip the fast path to be timed singly."""

_PUT = int(Kind.PUT)
_TXN = int(Kind.TXN)
_AS_USER = int(Kind.AS_USER)


class FastWrites:
    """The fast writes of the current batch of entries.

    Attributes:
        begun: the entries that are begun but not finished. They are all of one kind.
        bytes_left: the unused part of `BATCH_BYTES`. The batch ends when none is left.
    """

    __slots__ = ("_applier", "_apply_times", "_auth_on", "_body_at", "_header", "_kind",
                 "_proposals", "_responses", "_sender", "_stopwatch", "begun",
                 "bytes_left")  # fmt: skip

    def __init__(
        self,
        applier: Applier,
        proposals: Proposals,
        header: HeaderEncoder,
        apply_times: ApplyTimes,
        stopwatch: Stopwatch,
    ) -> None:
        self._applier = applier
        self._proposals = proposals
        self._header = header
        self._apply_times = apply_times
        self._stopwatch = stopwatch
        self.begun: list[bytes] = []
        self.bytes_left = BATCH_BYTES
        self._kind = 0
        self._responses: list[tuple[Done, int, EntryTerm, bytes]] = []
        """(callback, revision, term, response without header) of the awaited entries in `begun`."""
        self._auth_on = False
        self._sender: bytes | None = None
        """The auth revision, user and kind of the batch's last AS_USER entry, still encoded."""
        self._body_at = 0
        """The offset in that entry at which `_sender` ends."""

    def start_batch(self) -> bool:
        """Prepare for a batch. Return False if alarms or timing rule out the fast path."""
        self.bytes_left = BATCH_BYTES
        self._auth_on = self._applier.users.store.enabled
        self._sender = None  # its auth revision may be out of date
        return self._applier.takes_plain_puts and self._apply_times.warning_s > SHORT_S

    def begin(self, data: bytes, number: int, term: EntryTerm, done: Done | None) -> bool:
        """Begin to apply an entry. Return False if it needs the general path.

        Args:
            number: the request's number in its session.
            done: the callback of the caller that waits at this member, if there is one.
        """
        kind = data[0]
        start = HEADER_SIZE
        if kind == _AS_USER:
            same_sender = data[start : self._body_at] == self._sender
            if not same_sender and not self._read_sender(data):
                return False
            start = self._body_at
            kind = data[start - 1]
        elif self._auth_on:
            return False
        if self.begun and kind != self._kind:
            self.finish()
        self._kind = kind
        if kind != _PUT:
            return kind == _TXN and self._begin_txn(data, start, number, term, done)
        value_at = plain_put(data, start) or self._take_long_put(data, start)
        if not value_at:
            return False
        revision = self._applier.begin_put(data, start, value_at, len(data))
        self.begun.append(data)
        if done is not None:
            self._responses.append((done, revision, term, b""))
        return True

    def finish(self) -> None:
        """Finish the entries that are begun, answer them, and note their times."""
        begun = self.begun
        if not begun:
            return
        last = begun[-1]
        count = len(begun)
        begun.clear()
        self._applier.finish_puts()
        header = self._header
        for done, revision, term, body in self._responses:
            done(header.encode(revision, term) + body)
        self._responses.clear()
        self._apply_times.observe(self._kind, last, count, self._stopwatch.lap())

    def _read_sender(self, data: bytes) -> bool:
        """Remember the sender of an AS_USER entry. Return False if it needs the general path."""
        revision = self._applier.users.store.revision if self._auth_on else as_user.UNCHECKED
        body_at = as_user.find_request(data, revision)
        if not body_at:
            return False
        self._sender = data[HEADER_SIZE:body_at]
        self._body_at = body_at
        return True

    def _take_long_put(self, data: bytes, start: int) -> int:
        """Return the result of `long_put`, and charge such a put to the batch's byte limit."""
        # With auth on, long puts take the general path, to be checked as in all other releases.
        value_at = 0 if self._auth_on else long_put(data, start)
        if value_at:
            self.bytes_left -= len(data)
        return value_at

    def _begin_txn(
        self, data: bytes, start: int, number: int, term: EntryTerm, done: Done | None
    ) -> bool:
        """Begin the transaction in `data[start:]`. Return False if it needs the general path."""
        txn = None if done is None else self._proposals.parsed.get(number)
        if txn is None:
            txn = parse_simple(data, start)
        if not isinstance(txn, tuple):  # it is not simple
            return False
        user = as_user.user_of(data, start) if self._auth_on else None
        body = self._applier.begin_txn(txn, user, done is not None)
        if body is None:
            return False
        self.begun.append(data)
        if done is not None:
            self._proposals.parsed.pop(number, None)
            self._responses.append((done, self._applier.store.revision, term, body))
        compares, puts, gets, otherwise, deleted = txn
        ops = len(compares) + len(puts) + len(gets) + len(otherwise)
        if deleted:
            ops += 2 * DELETE_COST  # a lone key also pays for its own revision and event
        self.bytes_left -= ops * OP_BYTES + len(data) + len(body)
        return True
