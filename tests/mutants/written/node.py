"""Mutants of the member core: proposals, their responses, and what is applied."""

from functools import partial
from typing import Any

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, NO_SPACE, RAFT_PROPOSAL_DROPPED, EtcdError
from kvstore.server.apply.applier import Applier
from kvstore.server.apply.operations import Pieces
from kvstore.server.apply.sessions import DedupWindow, Sessions
from kvstore.server.mvcc.steps import Steps
from kvstore.server.mvcc.store import Store
from kvstore.server.node.header import HeaderEncoder
from kvstore.server.node.member import Member
from kvstore.server.node.proposals import Proposals, _number
from kvstore.server.node.quota import Quota
from kvstore.server.node.request import HEADER_SIZE, Kind
from raft import EntryTerm
from tests.mutants.patches import Patches
from tests.mutants.written.registry import aimed, mutant

TWICE = ("a value is written once",)
LIES = ("a refused write never shows",)
STATES = ("equal index, equal state", "equal revision, equal events", "dense revisions")
RESPONSES = ("acknowledged writes are there", "answers agree with the history",
           "stale read or write")  # fmt: skip


@mutant("a repeated proposal is applied once", "GEN-10, scenario 40", *TWICE)
def copies_are_applied(patch: Patches) -> None:
    @patch.around(DedupWindow, "take")
    def take(original: Any, self: DedupWindow, number: int) -> bool:
        original(self, number)
        return True


@mutant("a proposal is repeated under its number", "GEN-10, scenario 40", *TWICE)
def repeated_under_a_new_number(patch: Patches) -> None:
    @patch.around(Proposals, "_requeue")
    def repeat(original: Any, self: Proposals) -> None:
        for number in [number for number in self.waiting if number < self._unsent]:
            done, deadline, since, entry, has_left = self.waiting.pop(number)
            if entry:
                again = self.add(Kind(entry[0]), entry[HEADER_SIZE:], done, since, has_left)
                self.waiting[again] = (done, deadline, since, self.waiting[again][3], has_left)
        original(self)


@mutant("what was applied is stored with the data", "RFT-10, scenario 40", *STATES, *TWICE)
def applied_numbers_are_lost_at_a_restart(patch: Patches) -> None:
    patch.set(Sessions, "store", lambda self, backend: None)


@mutant("proposals in flight are handed to the next leader", "scenario 40", "liveness",
        hunt=aimed("proposal_dies_with_its_leader"))  # fmt: skip
def nothing_is_repeated(patch: Patches) -> None:
    @patch.around(Proposals, "_requeue")
    def repeat(original: Any, self: Proposals) -> None:
        self._queued = [entry for entry in self._queued if _number(entry) >= self._unsent]


@mutant("a time-out leaves the outcome open", "RFT-21, GEN-11", *LIES)
def timeouts_are_called_definite(patch: Patches) -> None:
    patch.set(
        Proposals, "_timeout_status", lambda self, since, has_leader: CONTEXT_DEADLINE_EXCEEDED
    )


@mutant("a lost leader leaves the outcome open", "RFT-21", *LIES)
def leader_change_refuses_what_was_proposed(patch: Patches) -> None:
    @patch.around(Member, "_leader_changed")
    def changed(original: Any, self: Member) -> None:
        proposals = self.proposals
        for number in [number for number in proposals.waiting if number < proposals._unsent]:
            proposals.fail(number, RAFT_PROPOSAL_DROPPED)
        original(self)


@mutant("what is dropped is not proposed later", "RFT-21", *LIES,
        hunt=aimed("full_log_of_a_lone_leader"))  # fmt: skip
def dropped_proposals_stay_queued(patch: Patches) -> None:
    @patch.around(Proposals, "_drop")
    def drop(original: Any, self: Proposals, batch: list[bytes]) -> None:
        queued = self._queued
        original(self, batch)
        self._queued = queued


@mutant("a request that timed out in the queue is not proposed", "GEN-11", *LIES,
        hunt=aimed("put_that_never_leaves"))  # fmt: skip
def expired_proposals_stay_queued(patch: Patches) -> None:
    @patch.around(Proposals, "expire")
    def expire(original: Any, self: Proposals, now: float, *, has_leader: bool) -> None:
        queued = list(self._queued)
        original(self, now, has_leader=has_leader)
        self._queued = queued


@mutant(
    "an answer is that of the request's own entry", "GEN-02", *RESPONSES, *LIES, "a member fails"
)
def members_share_a_life(patch: Patches) -> None:
    @patch.around(Sessions, "find")
    def find(original: Any, self: Sessions, member: int, nonce: int) -> Any:
        found = original(self, member, nonce)
        return found and min(self._windows.items())


@mutant("each start of a member is a life of its own", "GEN-02", "liveness", "calm", *RESPONSES)
def a_restart_goes_on_with_the_last_life(patch: Patches) -> None:
    @patch.around(Proposals, "__init__")
    def init(original: Any, self: Proposals, member_id: int, nonce: int, *rest: Any) -> None:
        original(self, member_id, 1, *rest)


@mutant("the header has the revision of the answer", "GEN-04", *RESPONSES)
def header_revision_lags(patch: Patches) -> None:
    @patch.around(HeaderEncoder, "encode")
    def encode(original: Any, self: HeaderEncoder, revision: int, term: EntryTerm) -> bytes:
        if revision % 16 == 0:
            revision -= 1
        return bytes(original(self, revision, term))


@mutant("a refusal depends on the replicated state alone", "RFT-11, scenario 33", *STATES,
        *RESPONSES, *LIES)  # fmt: skip
def quota_refuses_when_applied(patch: Patches) -> None:
    @patch.around(Applier, "put")
    def put(original: Any, self: Applier, body: bytes, *rest: Any) -> Any:
        if self.store.backend.pending_ops > 30:
            raise EtcdError(NO_SPACE)
        return original(self, body, *rest)


@mutant("the write that crosses the quota gets its response", "MNT-17", *LIES)
def crossing_the_quota_is_refused_but_applied(patch: Patches) -> None:
    @patch.around(Quota, "alarm")
    def alarm(original: Any, self: Quota, then: Any) -> None:
        is_applied = isinstance(then.args[-1], bytes)
        original(self, partial(then.func, NO_SPACE) if is_applied else then)


@mutant("applying does not depend on who leads", "RFT-11", *STATES, *RESPONSES)
def leader_applies_otherwise(patch: Patches) -> None:
    @patch.around(Applier, "lease_revoke_steps")
    def revoke(original: Any, self: Applier, body: bytes, *rest: Any) -> Steps[Pieces]:
        before = self.store.revision
        answer: Pieces = yield from original(self, body, *rest)
        return answer if self.lessor.is_primary else (before, [])

    @patch.around(Applier, "delete_range_steps")
    def delete(original: Any, self: Applier, body: bytes, *rest: Any) -> Any:
        if self.lessor.is_primary or self.store.revision % 20:
            return original(self, body, *rest)
        return self.store.revision, b""


@mutant("applying does not depend on the clock", "RFT-11", *STATES,
        hunt=aimed("compactions_at_once"))  # fmt: skip
def compaction_depends_on_the_clock(patch: Patches) -> None:
    @patch.around(Store, "compact")
    def compact(original: Any, self: Store, revision: int) -> None:
        # Whether the previous compaction has finished depends on this member's speed.
        if self.finished_compact_revision < self.compact_revision:
            revision -= 1
        original(self, max(revision, self.compact_revision + 1))


@mutant("entries are applied in order, each once", "RFT-10", *STATES, *TWICE, *RESPONSES)
def batch_applied_twice_after_an_error(patch: Patches) -> None:
    @patch.around(Applier, "put")
    def put(original: Any, self: Applier, body: bytes, *rest: Any) -> Any:
        answer = original(self, body, *rest)
        if self.store.backend.pending_ops % 16 == 15:
            answer = original(self, body, *rest)
        return answer


@mutant("an answer comes after its entry is applied", "RFT-09", *RESPONSES, *LIES)
def answered_when_proposed(patch: Patches) -> None:
    @patch.around(Member, "propose")
    def propose(original: Any, self: Member, kind: Kind, body: bytes, done: Any, *rest: Any) -> Any:
        if kind != Kind.PUT:
            return original(self, kind, body, done, *rest)
        number = original(self, kind, body, lambda result: None, *rest)
        term = self.machine.applied_entry_term
        answer = self.header.encode(self.applier.store.revision + 1, term)
        self._schedule(lambda: done(answer))
        return number


@mutant("an alarm is raised on all members alike", "MNT-16, scenario 33", *STATES)
def alarm_on_one_member_only(patch: Patches) -> None:
    @patch.around(Applier, "alarm")
    def alarm(original: Any, self: Applier, body: bytes, *rest: Any) -> Any:
        answer = original(self, body, *rest)
        if not self.lessor.is_primary:
            self.alarms._update(set())
        return answer
