"""The replicated state machine: applies committed entries in order, each once, and answers them."""

from __future__ import annotations

import logging
import struct
from collections.abc import Callable

from kvstore.apply import guarded
from kvstore.apply.applier import Answer, Applier
from kvstore.apply.lives import NO_LIFE
from kvstore.errors import NO_SPACE, UNREADABLE_ENTRY, EtcdError
from kvstore.mvcc.keyvalue import plain_put
from kvstore.node import as_user
from kvstore.node.apply_times import ApplyTimes
from kvstore.node.conf_changes import ChangeQueue, read
from kvstore.node.header import HeaderEncoder
from kvstore.node.level import check_entries
from kvstore.node.proposals import Done, Proposals, Result
from kvstore.node.quota import Quota
from kvstore.node.reads import ReadQueue
from kvstore.node.request import HEADER, HEADER_SIZE, Kind
from raft import CONF_CHANGE, Entry, Raft, Role, SnapshotMeta

log = logging.getLogger("member")

APPLYING_S = 0.05
"""Time after which further committed entries wait for other events, such as heartbeats."""
SHORT_S = 0.001
"""Applies that take longer are always logged one by one."""

_PUT, _TXN = int(Kind.PUT), int(Kind.TXN)
_AS_USER, _BEGIN_LIFE = int(Kind.AS_USER), int(Kind.BEGIN_LIFE)
_SWITCHES = frozenset((int(Kind.ALARM), int(Kind.AUTH)))
"""After these, plain puts may be allowed or not."""


class StateMachine:
    """Applies entries, and owns the applied position."""

    def __init__(
        self,
        raft: Raft,
        applier: Applier,
        applied: SnapshotMeta,
        *,
        proposals: Proposals,
        changes: ChangeQueue,
        reads: ReadQueue,
        quota: Quota,
        header: HeaderEncoder,
        apply_times: ApplyTimes,
        election_s: float,
        clock: Callable[[], float],
        wake: Callable[[], None],
    ) -> None:
        self.raft = raft
        self.applier = applier
        self.proposals = proposals
        self.changes = changes
        self.reads = reads
        self.quota = quota
        self.header = header
        self.apply_times = apply_times
        self.applied_index, self.applied_term, self.conf_state = applied
        self.skipped = 0
        self.removals: dict[int, int] = {}
        self._election_s = election_s
        self._clock = clock
        self._wake = wake
        self._outdated = NO_LIFE
        """The ended life that was logged last."""
        self.handlers: dict[int, Callable[[bytes, bool], Answer]] = {
            Kind.PUT: applier.put,
            Kind.DELETE_RANGE: applier.delete_range,
            Kind.TXN: applier.txn,
            Kind.COMPACT: applier.compact,
            Kind.LEASE_GRANT: lambda body, answered: applier.lease_grant(
                body, answered, self.applied_index
            ),
            Kind.MIGRATED_LEASE_GRANT: applier.lease_grant,
            Kind.LEASE_REVOKE: applier.lease_revoke,
            Kind.PUBLISH: applier.publish,
            Kind.CLUSTER_LEVEL: applier.cluster_level,
            Kind.ALARM: applier.alarm,
            Kind.LEASE_CHECKPOINT: applier.lease_checkpoint,
            Kind.LEASE_EXPIRE: applier.lease_expire,
            Kind.MEMBER_UPDATE: applier.member_update,
            Kind.BEGIN_LIFE: self._begin_life,
            Kind.AUTH: lambda body, answered: applier.auth(body, answered, self.applied_index),
            Kind.AS_USER: _unreadable,  # `_apply` carries out what is inside
        }
        self._change_handlers: dict[int, Callable[[bytes], Answer]] = {
            Kind.MEMBER_ADD: applier.member_add,
            Kind.MEMBER_REMOVE: applier.member_remove,
            Kind.MEMBER_PROMOTE: applier.member_promote,
        }

    def apply(self, first: int, entries: list[Entry], now: float) -> bool:
        """Apply committed entries. Returns False if some are left because time has run out."""
        in_time = True
        size = check_entries(first, entries)
        applier, handlers, proposals = self.applier, self.handlers, self.proposals
        lives, waiters = applier.lives, proposals.waiting
        own_life = proposals.life
        window_of, window = NO_LIFE, lives.window(NO_LIFE)
        quota, store, users = self.quota, applier.store, applier.users
        near = quota.near(size)
        times, clock = self.apply_times, self._clock
        applier.now = now
        header = self.header
        index = first - 1
        begun, usual = store.begun, 0
        """Short writes of one kind since `began`. They are finished and timed together."""
        answers: list[tuple[Done, int, int, bytes]] = []
        """For those who wait for them: (caller, revision, term, response without header)."""
        checked = users.store.enabled
        named, body_at = b"", 0
        """Auth revision, user and kind of the last entry that has them, and where its body begins.
        Most entries begin like the one before."""
        quick = not near and applier.takes_plain_puts and times.warning_s > SHORT_S
        began, until = clock(), self.reads.time() + APPLYING_S
        for term, kind, data in entries:
            index += 1
            self.applied_index = index
            self.applied_term = term
            if kind == CONF_CHANGE or not data:
                if begun:
                    began = self._finish_puts(usual, answers, began)
                if kind == CONF_CHANGE:
                    self._apply_change(data)
                    window_of, window = NO_LIFE, None  # it may have ended a life
                else:
                    self._term_began(term)
                continue
            try:
                request_kind, _, life, number = HEADER.unpack_from(data)
                handler = handlers[request_kind]
            except (struct.error, KeyError):
                # No caller is waiting: this member would not have proposed it.
                self._passed_over(index, data)
                continue
            if life != window_of:
                window_of, window = life, lives.window(life)
            if window is not None and number == window.next and not window.missing:
                window.next = number + 1  # as `take` does, without the calls
            elif not lives.take(life, number):
                self._skip(life, number)
                continue
            waiter = waiters.pop(number, None) if life == own_life else None
            if quick:
                start, inner = HEADER_SIZE, request_kind
                if named and data.startswith(named, HEADER_SIZE) and request_kind == _AS_USER:
                    start, inner = body_at, named[-1]
                elif checked or request_kind == _AS_USER:
                    revision = users.store.revision if checked else as_user.UNCHECKED
                    start = body_at = as_user.find_request(data, revision)
                    named = data[HEADER_SIZE:start] if start else b""
                    inner = data[start - 1] if start else 0
                if begun and usual != inner:
                    began = self._finish_puts(usual, answers, began)
                usual = inner
                if inner == _PUT and (at := plain_put(data, start)):
                    revision = applier.begin_put(data, start, at, len(data))
                    if waiter is not None:
                        answers.append((waiter[0], revision, term, b""))
                    continue
                if inner == _TXN and (revision := applier.begin_guarded_put(data, start)):
                    if waiter is not None:
                        answers.append((waiter[0], revision, term, guarded.answer(revision)))
                    continue
            if begun:
                began = self._finish_puts(usual, answers, began)
            try:
                if users.store.enabled or request_kind == _AS_USER:
                    identity = None
                    if request_kind == _AS_USER:
                        identity, data = as_user.decode_as(data)
                        request_kind = data[0]
                        handler = handlers[request_kind]
                    if users.store.enabled:
                        as_user.check(users, identity, data)
                full = near and quota.exceeded_by_entry(request_kind, data)
                revision, body = handler(data[HEADER_SIZE:], waiter is not None)
                ended = clock()
                took, began = ended - began, ended
                if took > times.warning_s:
                    times.slow(data, took)
                times.ok[request_kind].observe(took)
                if full:
                    self._filled_up(waiter[0] if waiter is not None else _nobody)
                elif waiter is not None:
                    waiter[0](header.encode(revision, term) + body)
                if request_kind == _BEGIN_LIFE:
                    own_life, window_of, window = proposals.life, NO_LIFE, None
                elif request_kind in _SWITCHES:
                    quick = quick and applier.takes_plain_puts
                    checked, named = users.store.enabled, b""
            except EtcdError as error:
                if store.newest != store.revision:
                    raise AssertionError("an entry was refused after its first write") from error
                if error.status is UNREADABLE_ENTRY:
                    self._passed_over(index, data)
                ended = clock()
                times.refused(data, ended - began, error.status)
                began = ended
                if waiter is not None:
                    waiter[0](error.status)
            if self.reads.time() > until:  # only entries that take this way can be slow
                in_time = False
                break
        if begun:
            self._finish_puts(usual, answers, began)
        self.raft.applied_to(index)
        self.reads.applied(index)
        return in_time

    def _finish_puts(
        self, kind: int, answers: list[tuple[Done, int, int, bytes]], began: float
    ) -> float:
        """Finish the puts that have begun, answer them, and note their times. Return the time."""
        begun = self.applier.store.begun
        last, count = begun[-1][0], len(begun)
        self.applier.finish_puts()
        header = self.header
        for done, revision, term, body in answers:
            done(header.encode(revision, term) + body)
        answers.clear()
        ended = self._clock()
        self.apply_times.observe(kind, last, count, ended - began)
        return ended

    def _begin_life(self, body: bytes, answered: bool) -> Answer:
        """Apply the begin of a member's life, and number this member's requests in its own."""
        answer = self.applier.begin_life(body, self.applied_index)
        self.proposals.follow(self.applier.lives.find(self.raft.id, self.proposals.mark))
        self._wake()
        return answer

    def _skip(self, life: int, number: int) -> None:
        """Count an entry that is not applied. Log the first one of a life that has ended."""
        self.skipped += 1
        if life != self._outdated and not self.applier.lives.is_current(life):
            self._outdated = life
            log.info(
                "skipped a request that a member had sent before it started again",
                extra={"life": life, "number": number},
            )

    def _passed_over(self, index: int, data: bytes) -> None:
        log.error(
            "passed over a log entry that cannot be read",
            extra={"index": index, "bytes": len(data), "begin": data[:HEADER_SIZE].hex()},
        )

    def _apply_change(self, data: bytes) -> None:
        """Apply a conf change to the member list and to Raft's configuration."""
        change = read(data)
        if change is None:
            self._passed_over(self.applied_index, data)
            return
        kind, _, _, request_id = HEADER.unpack_from(change.context)
        result: Result
        try:
            revision, body = self._change_handlers[kind](change.context[HEADER_SIZE:])
        except EtcdError as error:
            result = error.status
        else:
            self.conf_state = self.raft.apply_conf_change(change)
            if kind == Kind.MEMBER_REMOVE:
                self.removals[change.changes[0][1]] = self.applied_index
            self.applier.on_members_changed()
            result = self.header.encode(revision, self.applied_term) + body
        done = self.changes.applied(request_id)
        if done is not None:
            done(result)

    def _filled_up(self, done: Done) -> None:
        """Raise the alarm: a write was applied, but the backend is full (MNT-16, MNT-17)."""
        self.quota.alarm(lambda: done(NO_SPACE))

    def _term_began(self, term: int) -> None:
        """Apply a new leader's empty entry: all entries of earlier terms are now applied."""
        if (
            self.raft.role is Role.LEADER
            and term == self.raft.term
            and not self.applier.lessor.is_primary
        ):
            self.applier.lessor.promote(self.applier.now, self._election_s)


def _nobody(_: Result) -> None:
    """Ignore the result: another member proposed the entry, so no caller waits here."""


def _unreadable(body: bytes, answered: bool) -> Answer:
    raise EtcdError(UNREADABLE_ENTRY)
