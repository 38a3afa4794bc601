"""Check that each response of the KV service equals the response of the `model`.

Workload ``requests``, key: a prefix that gets one request at a time, so that its state is known
until a write has an unknown outcome. f: one of `KINDS`; value: the request; result: ``[header
revision, response]``. Messages are in the form of `to_json`. A read names either `FUTURE` or a
revision that is not above those that its prefix has seen.

Operations of any workload with f ``compact`` and a revision as value tell what was compacted.
"""

import heapq
import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from jepsen.checkers import explanations
from jepsen.checkers.leases import NS_PER_S
from jepsen.history import Op, Outcome
from jepsen.model.kv import Model
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.api import errors
from kvstore.api.errors import COMPACTED, FUTURE_REV, KEY_NOT_FOUND, LEASE_NOT_FOUND, Code
from kvstore.cluster.recording.records import Validity
from kvstore.pb import rpc_pb2
from kvstore.pb.kv_pb2 import KeyValue

REQUESTS: Final = "requests"
KINDS: Final[dict[str, Any]] = {
    "range": rpc_pb2.RangeRequest,
    "stream": rpc_pb2.RangeRequest,
    "put": rpc_pb2.PutRequest,
    "delete": rpc_pb2.DeleteRangeRequest,
    "txn": rpc_pb2.TxnRequest,
    "grant": rpc_pb2.LeaseGrantRequest,
    "revoke": rpc_pb2.LeaseRevokeRequest,
}
NAMED_KEYS: Final = 3
"""Most keys that the description of a difference names."""
FUTURE: Final = 1 << 50
"""A revision that no run reaches."""
TTL_S: Final = 120
"""The leases' TTL. They are not renewed, so a prefix is checked for half a TTL after a grant."""
_JUDGED_ELSEWHERE: Final = (
    errors.PERMISSION_DENIED,
    errors.USER_EMPTY,
    errors.REQUEST_TOO_LARGE,
    errors.TOO_MANY_OPS,
    errors.TOO_MANY_KEYS,
)
"""Errors that depend on permissions or flags. `checkers.calls` knows these in a real run,
and the oracles in a simulated one."""


def to_json(value: Any, *, keys_only: bool = True) -> Any:
    """Return a message as a JSON value, without headers and without the fields that are not set.

    Args:
        keys_only: the message may answer such a read. Keys without a value then lose their lease,
            on which etcd's versions differ (RNG-23).
    """
    if isinstance(value, Message):
        fields = {
            field.name: to_json(each, keys_only=keys_only)
            for field, each in value.ListFields()
            if field.name != "header"
        }
        if keys_only and isinstance(value, KeyValue) and not value.value:
            fields.pop("lease", None)
        return fields
    if isinstance(value, bytes):
        return value.decode("latin-1")
    if isinstance(value, int | str):
        return value
    return [to_json(each, keys_only=keys_only) for each in value]


def _from_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _from_json(each) for name, each in value.items()}
    if isinstance(value, list):
        return [*map(_from_json, value)]
    return value.encode("latin-1") if isinstance(value, str) else value


class Prefix:
    """The expected keys and leases under one prefix, given its operations so far.

    Attributes:
        known: false after a finding, a write with an unknown outcome, or half of `TTL_S`.
        revision: the newest revision in a response.
        changes: the revisions at which the keys changed, starting with 1 for the empty store.
    """

    def __init__(self) -> None:
        self.known = True
        self.revision = 1
        self.changes = [1]
        self.leases: list[int] = []
        self.revoked: list[int] = []
        self._states: list[dict[bytes, KeyValue]] = [{}]
        self._last_write: list[Op] = []
        self._known_until = math.inf

    @property
    def live(self) -> dict[bytes, KeyValue]:
        return self._states[-1]

    def range_at(self, start: bytes, end: bytes, revision: int) -> list[KeyValue]:
        state = self._states[bisect_right(self.changes, revision, lo=1) - 1]
        return [kv for key, kv in state.items() if start <= key < end]

    def take(self, op: Op) -> Finding | None:
        """Check the next operation, and apply it."""
        if op.end > self._known_until:
            self.known = False
            return None
        if op.outcome is Outcome.INFO:
            # Reads leave the state known. So does a grant: an unacknowledged lease is never used.
            self.known = op.f in ("range", "stream", "grant")
            return None
        request = KINDS[op.f](**_from_json(op.value))
        executed = [*Model(self, self.revision, 0).chosen_requests(request)]
        due = [error for each in executed for error in self._refusals(each)]
        if op.outcome is Outcome.FAIL:
            if op.f == "stream" or any(getattr(each, "revision", 0) for each in executed):
                due.append(COMPACTED.message)  # a compaction can also overtake a stream (RST-06)
            error = op.error.partition(": ")[2]
            if error not in due and not _is_beyond_the_model(op):
                return self._finding("wrongly refused", op, f'was refused with "{error}"')
            return None
        if due:
            return self._finding("wrongly accepted", op, f'was not refused with "{due[0]}"')
        return self._apply(op, request)

    def _refusals(self, request: Any) -> Iterator[str]:
        """Yield the errors that apply to a single request. The server may return any of them."""
        match request:
            case rpc_pb2.PutRequest():
                if request.lease and request.lease not in self.leases:
                    yield LEASE_NOT_FOUND.message
                if (request.ignore_value or request.ignore_lease) and request.key not in self.live:
                    yield KEY_NOT_FOUND.message
            case rpc_pb2.LeaseRevokeRequest() if request.ID not in self.leases:
                yield LEASE_NOT_FOUND.message
            case rpc_pb2.RangeRequest() if request.revision == FUTURE:
                yield FUTURE_REV.message

    def _apply(self, op: Op, request: Any) -> Finding | None:
        if op.f == "grant":
            self.leases.append(request.ID)
            self._known_until = min(self._known_until, op.start + request.TTL * NS_PER_S / 2)
            return None
        revision, response = op.result
        serializable = op.value.get("serializable", False)
        model = Model(self, revision if serializable else self.revision, revision)
        if op.f == "revoke":
            self.leases.remove(request.ID)
            self.revoked.append(request.ID)
            model.written = {key: None for key, kv in self.live.items() if kv.lease == request.ID}
            expected = {}
        else:
            expected = to_json(model.execute(request))
        lowest = self.revision + 1 if model.written else self.revision
        if not serializable and revision < lowest:
            text = f"was answered at revision {revision}, after an answer at {self.revision}"
            return self._finding("stale answer", op, text)
        if response != expected:
            return self._finding("wrong answer", op, difference(response, expected, "response"))
        if not serializable:
            self.revision = revision
        if model.written:
            state = sorted({**self.live, **model.written}.items())
            self._states.append({key: kv for key, kv in state if kv is not None})
            self.changes.append(revision)
            self._last_write = [op]
        return None

    def _finding(self, kind: str, op: Op, text: str) -> Finding:
        self.known = False
        return Finding(kind, f"a {op.f} request under {op.key} {text}", [*self._last_write, op])


def _is_beyond_the_model(op: Op) -> bool:
    """Return whether an operation's error can have a cause other than the keys and leases."""
    code = explanations.code_of(op.error)
    if code == Code.UNIMPLEMENTED.name:
        return op.f == "stream"  # `checkers.calls` knows whether the server must have it
    is_damage = code == Code.DATA_LOSS.name
    is_judged_elsewhere = is_damage or explanations.says(op.error, *_JUDGED_ELSEWHERE)
    return is_judged_elsewhere or explanations.by_fault(op.error)


def difference(got: Any, expected: Any, path: str) -> str:
    """Describe the first field in which two unequal messages differ."""
    if isinstance(got, dict) and isinstance(expected, dict):
        if keys := _other_keys(got.get("kvs", []), expected.get("kvs", [])):
            return f"got {path}.kvs {keys}"
        names = ("succeeded", "count", *expected, *got)  # likely causes come first
        name = next(name for name in names if got.get(name) != expected.get(name))
        return difference(got.get(name), expected.get(name), f"{path}.{name}")
    if isinstance(got, list) and isinstance(expected, list) and len(got) == len(expected):
        index = next(index for index, each in enumerate(got) if each != expected[index])
        return difference(got[index], expected[index], f"{path}[{index}]")
    return f"got {got or 'nothing'!s:.200} as {path}, instead of {expected or 'nothing'!s:.200}"


def _other_keys(got: list[Any], expected: list[Any]) -> str:
    """Name the keys that only one of two lists has, as a phrase; "" if there are none."""
    got_keys = {each.get("key", "") for each in got}
    expected_keys = {each.get("key", "") for each in expected}
    phrases = []
    if missing := expected_keys - got_keys:
        phrases.append(f"without {_some_keys(missing)}")
    if extra := got_keys - expected_keys:
        phrases.append(f"with {_some_keys(extra)}, which it must not have")
    return ", and ".join(phrases)


def _some_keys(keys: set[str]) -> str:
    named = ", ".join(repr(key[:40]) for key in sorted(keys)[:NAMED_KEYS])
    return f"{named} and {len(keys) - NAMED_KEYS} more" if len(keys) > NAMED_KEYS else named


def check_requests(ops: Iterable[Op]) -> Verdict:
    ordered = sorted(ops, key=lambda op: op.start)
    checked_ops = [op for op in ordered if op.workload == REQUESTS]
    prefixes: dict[str, Prefix] = defaultdict(Prefix)
    findings = Findings()
    for op in checked_ops:
        if prefixes[op.key].known and (finding := prefixes[op.key].take(op)):
            findings.append(finding)
    findings += _check_compacted_reads(ordered)
    if not findings and all(op.outcome is not Outcome.OK for op in checked_ops):
        return Verdict(REQUESTS, Validity.UNKNOWN, note="no request succeeded")
    return findings.verdict(REQUESTS, len(checked_ops))


def _check_compacted_reads(ops: Sequence[Op]) -> Iterator[Finding]:
    """Check that no read succeeds at a revision that is known to be compacted (RNG-10)."""
    proofs: list[tuple[int, int, int]] = []  # a heap of (end time, compacted revision, op index)
    compacted = witness = 0
    for index, op in enumerate(ops):
        while proofs and proofs[0][0] < op.start:
            compacted, witness = max((compacted, witness), heapq.heappop(proofs)[1:])
        if op.f == "compact" and op.outcome is Outcome.OK and isinstance(op.value, int):
            heapq.heappush(proofs, (op.end, op.value - 1, index))
        if op.workload != REQUESTS or not (revision := op.value.get("revision")):
            continue
        if op.error.endswith(COMPACTED.message):
            heapq.heappush(proofs, (op.end, revision, index))
        elif op.outcome is Outcome.OK and revision <= compacted:
            text = f"revision {revision} was read after all up to {compacted} had been compacted"
            yield Finding("read below a compaction", text, [ops[witness], op])
