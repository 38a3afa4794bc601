"""Check the calls of a run as they went over the wire, whatever operation they belonged to.

Each error must have an explanation (see `explanations`), or it is a finding. Each RPC that was sent
must have succeeded at least once, or the run has not tested it and is unknown.
"""

from collections.abc import Sequence
from typing import Final

from jepsen.checkers import explanations
from jepsen.checkers.explanations import code_of, says
from jepsen.checkers.requests import REQUESTS
from jepsen.checkers.users import DENIALS, USERS
from jepsen.history import CallCount, CallError, Op, Outcome, Record
from jepsen.verdict import MAX_FINDINGS, Finding, Findings, Verdict
from kvstore.api import errors
from kvstore.api.errors import Code
from kvstore.cluster.recording.records import NS_PER_S, Fault, Validity

CHECKER: Final = "calls"
UNEXPLAINED: Final = "unexplained error"
RUN: Final = "run"
"""The sender of the calls that probe and compare the members."""
OPERATOR: Final = "operator"
"""The sender of the calls that inject faults, sample the members and wait for them."""

_DAMAGING: Final = ("damaged-backend", "damaged-log")
_AFTER_DAMAGE_NS: Final = 5 * NS_PER_S
"""How long after the repair a member may still refuse calls, until it has applied the disarming."""
_PROVEN_BY_ITS_FAULT: Final = "Cluster/MemberPromote"
"""A fault sends this RPC until the member list shows its effect, or else the run is not valid. So
it has succeeded even if the only response was lost."""
_DRAWN_REFUSALS: Final = (errors.FUTURE_REV, errors.KEY_NOT_FOUND, errors.LEASE_NOT_FOUND)
_NEEDS_LOGIN: Final = (errors.USER_EMPTY, errors.PERMISSION_DENIED, errors.USER_NOT_FOUND)


def check_calls(records: Sequence[Record]) -> Verdict:
    calls = _Calls(records)
    ops = [record for record in records if isinstance(record, Op)]
    findings = Findings()
    for number, failure in enumerate(calls.unexplained):
        # Further findings are only counted, so spare the search for their operations.
        findings.append(_finding(failure, ops if number < MAX_FINDINGS else ()))
    untested = calls.untested()
    notes = []
    if untested:
        notes.append(f"sent, but never succeeded: {', '.join(map(calls.describe, untested))}")
    if absent := [count.rpc for count in calls.counts if count.absent and not count.succeeded]:
        notes.append(f"not checked, because this version of the server lacks {', '.join(absent)}")
    verdict = findings.verdict(CHECKER, sum(count.sent for count in calls.counts), "; ".join(notes))
    if untested and not findings:
        verdict.validity = Validity.UNKNOWN
    return verdict


def untested_rpcs(records: Sequence[Record]) -> list[str]:
    """Return the RPCs that were sent, and have neither succeeded nor caused a finding."""
    return _Calls(records).untested()


class _Calls:
    """The calls of a history, with their errors sorted out."""

    def __init__(self, records: Sequence[Record]) -> None:
        counts = [record for record in records if isinstance(record, CallCount)]
        failures = [record for record in records if isinstance(record, CallError)]
        # A history file is ordered by time, and must get the same verdict as its run.
        self.counts = sorted(counts, key=lambda count: count.rpc)
        self._failures = sorted(failures, key=lambda failure: failure.start)
        self._absent = {count.rpc for count in counts if count.absent}
        self._damage = [r for r in records if isinstance(r, Fault) and r.name in _DAMAGING]
        self.unexplained = [each for each in self._failures if not self._is_explained(each)]

    def untested(self) -> list[str]:
        decided = {failure.rpc for failure in self.unexplained}
        decided |= {failure.rpc for failure in self._failures if _is_meant(failure)}
        decided |= {_PROVEN_BY_ITS_FAULT, *self._absent}
        return [each.rpc for each in self.counts if not each.succeeded and each.rpc not in decided]

    def describe(self, rpc: str) -> str:
        """Return an RPC's name with one of its errors."""
        texts = [failure.error for failure in self._failures if failure.rpc == rpc]
        return f"{rpc} ({texts[-1] if texts else 'no response'})"

    def _is_explained(self, failure: CallError) -> bool:
        error = failure.error
        if explanations.is_explained(error, failure.rpc, failure.fields) or _is_meant(failure):
            return True
        if code_of(error) == Code.UNIMPLEMENTED.name:
            return failure.rpc in self._absent
        if failure.sender == OPERATOR and says(error, *_NEEDS_LOGIN):
            return True  # it logs in only when a member demands that
        return explanations.by_damage(error) and any(
            fault.start <= failure.end and failure.start <= fault.end + _AFTER_DAMAGE_NS
            for fault in self._damage
        )


def _is_meant(failure: CallError) -> bool:
    """Return whether a workload asks for such refusals, and its checker judges each of them."""
    if failure.sender == USERS:
        return failure.error.endswith(DENIALS)
    return failure.sender == REQUESTS and says(failure.error, *_DRAWN_REFUSALS)


def _finding(failure: CallError, ops: Sequence[Op]) -> Finding:
    text = f'{failure.rpc} got "{failure.error}", which neither a fault nor the state explains'
    if failure.sender in (RUN, OPERATOR):
        return Finding(UNEXPLAINED, f"on {failure.member}, {text}", time=failure.end)
    return Finding(UNEXPLAINED, text, [_operation(failure, ops)], time=failure.end)


def _operation(failure: CallError, ops: Sequence[Op]) -> Op:
    """Return the operation that failed with this call, or else the call itself as an operation."""
    for op in ops:
        is_alike = (op.workload, op.member) == (failure.sender, failure.member)
        if is_alike and op.error == failure.error and op.start <= failure.end <= op.end:
            return op
    call = Op(0, failure.sender, failure.rpc, "", None, failure.start, failure.end, Outcome.INFO)
    call.member = failure.member
    call.error = failure.error
    return call
