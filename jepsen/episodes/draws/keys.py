"""Requests of the KV service."""

from types import SimpleNamespace
from typing import Any, Final

from jepsen.episodes import outcomes
from jepsen.episodes.draws.base import OTHERS, Draws, Fields, RequestKind
from jepsen.episodes.outcomes import Violation
from jepsen.model.state import EVERYTHING, NEVER_COMPACTED
from jepsen.workloads import request_draws
from kvstore.pb.rpc_pb2 import RangeRequest

_STABLE_SORT: Final = 6
"""The most keys whose ties every etcd sorts in key order (RNG-21)."""
_ENVELOPE_BYTES: Final = 2048
"""More than a server adds to a request before it applies the limit (GEN-16)."""
_MAX_COMPARED_BYTES: Final = 1000
_MANY: Final = 1100
"""More than the 1,000 keys or revisions that etcd handles in one batch."""


class _Requests(request_draws.PrefixDraws):
    """The draws of the workload ``requests``, for an episode's keys, ranges and revisions."""

    def __init__(self, draws: Draws) -> None:
        super().__init__(draws.random)
        store = draws.state.store
        known: Any = SimpleNamespace(live=store.live, leases=[*draws.state.leases], revoked=[])
        self.state = known
        self._draws = draws
        self._keys = draws.keys

    def _interval(self) -> Fields:
        return {"range_end": b""} | self._draws.interval()

    def _at_a_revision(self, fields: Fields) -> Fields:
        revision = self._draws.revision()
        fields = fields | {"revision": revision}
        if not fields.get("sort_target"):
            return fields
        # An earlier revision may hold many keys that have since been deleted.
        store = self._draws.state.store
        keys = store.range_at(fields["key"], fields.get("range_end", b""), revision)
        if len(keys) > _STABLE_SORT:
            fields["sort_target"] = RangeRequest.KEY
        return fields

    def _past_revision(self) -> int:
        return self._draws.revision()

    def _compare(self) -> Fields:
        fields = super()._compare()
        if "lease" in fields:  # its neighbours may be beyond 64 bits
            fields["lease"] = min(max(fields["lease"], -(2**63)), 2**63 - 1)
        if "value" in fields:  # two large values would exceed the limit of gRPC itself
            fields["value"] = fields["value"][:_MAX_COMPARED_BYTES]
        return fields

    def _order_and_bounds(self) -> Fields:
        fields = super()._order_and_bounds()
        if len({*self._keys, *self.state.live}) > _STABLE_SORT:
            fields["sort_target"] = RangeRequest.KEY
        return fields


def _put(draws: Draws) -> None:
    fields = _Requests(draws)._put(draws.key())
    if draws.chance(0.1):
        fields["value"] = b""
    draws.send("KV/Put", fields)


def _delete(draws: Draws) -> None:
    """Delete a range, or a key that exists, so that the last write is a deletion."""
    if draws.chance(0.3):
        draws.send("KV/DeleteRange", draws.interval() | {"prev_kv": draws.chance(0.5)})
        return
    key = draws.key()
    if key not in draws.state.store.live:
        draws.send("KV/Put", {"key": key}, others=0)
    draws.send("KV/DeleteRange", {"key": key, "prev_kv": draws.chance(0.5)})


def _transaction(draws: Draws) -> None:
    requests = _Requests(draws)
    free = [] if draws.chance(0.25) else [*draws.keys]
    historical = draws.mixes or not free
    others = OTHERS
    if draws.chance(0.15):
        fields = requests._guarded()
    elif draws.chance(0.2) and draws.mixes:
        fields = requests._mixed()
    elif draws.chance(0.25):  # one request, so that a permission for it is enough
        operation = requests._op(free, depth=draws.chance(0.5), historical=historical)
        fields = {draws.pick(("success", "success", "failure")): [operation]}
        others = 0.7
    else:
        fields = requests._txn(free, depth=2, historical=historical)
    if draws.send("KV/Txn", fields, others=others) is None:
        _expect_no_effect(draws)


def _expect_no_effect(draws: Draws) -> None:
    """Check at once that no member has applied a part of a refused request."""
    try:
        for member in draws.session.present:
            draws.session.call(member, "KV/Range", {**EVERYTHING, "count_only": True})
    except Violation as violation:
        text = f"after the refusal of a transaction, {violation}"
        raise Violation(outcomes.APPLIED, text, "KV/Txn") from None


def _read(draws: Draws) -> None:
    kind, fields = _Requests(draws).read()
    if draws.chance(0.1):
        fields[draws.pick(("limit", "revision"))] = -1
    if kind == "stream" and draws.session.has_range_stream:
        draws.send("KV/RangeStream", fields)
    else:
        draws.send("KV/Range", fields)


def compact(draws: Draws) -> None:
    """Compact, most often at the newest revision."""
    newest = draws.state.store.revision
    revision = draws.pick([newest] * 5 + [draws.revision()] * 4 + [draws.pick((0, -1))])
    # A first compaction at 0 removes nothing, and etcd accepts it but does not store it.
    if revision == 0 and draws.state.store.compact_revision == NEVER_COMPACTED:
        revision = 1
    draws.send("KV/Compact", {"revision": revision, "physical": draws.chance(0.6)}, others=0.1)


def _malformed(draws: Draws) -> None:
    """Send a request that no state allows, alone or in any branch of a transaction."""
    key = draws.key()
    put = {"request_put": {"key": key}}
    delete = {"request_delete_range": {"key": key}}
    around = {"request_delete_range": {"key": key, "range_end": key + b"\xff"}}
    twice = [draws.pick((put, delete, around)), put]
    draws.random.shuffle(twice)
    nested = [{"request_txn": {draws.pick(("success", "failure")): [each]}} for each in twice]
    choices: list[tuple[str, Fields]] = [
        ("range", {"range_end": b"\0"}),
        ("range", {**EVERYTHING, draws.pick(("sort_order", "sort_target")): 7}),
        ("put", {"value": b"v"}),
        ("put", {"key": key, "value": b"v", "ignore_value": True}),
        ("put", {"key": key, "lease": 7, "ignore_lease": True}),
        ("delete_range", {"range_end": b"\0"}),
        ("txn", {"compare": [{}]}),
        ("txn", {"success": [{}]}),
        ("txn", {"success": twice}),
        ("txn", {"success": [twice[0], nested[1]]}),
        ("txn", {"success": [nested[0], {"request_txn": {"success": [put]}}]}),
    ]
    kind, fields = draws.pick(choices)
    while draws.chance(0.4):
        kind, fields = "txn", {draws.pick(("success", "failure")): [{f"request_{kind}": fields}]}
    draws.send("KV/" + kind.title().replace("_", ""), fields, others=0)


def _most_operations(draws: Draws) -> None:
    """Send a transaction with as many operations as allowed, or one more."""
    count = draws.state.limits.txn_ops
    if draws.chance(0.5):
        count += 1
    read = {"request_range": {"key": b"a", "count_only": True}}
    nested = {"request_txn": {"success": [read] * (count - 1)}}
    forms: list[Fields] = [
        {draws.pick(("success", "failure")): [read] * count},
        {"compare": [{"key": b"a"}] * count},
        {"success": [nested]},
    ]
    draws.send("KV/Txn", draws.pick(forms), others=0)


def _large(draws: Draws) -> None:
    """Put a value that is just too large, or several that only just fit, and read them at once."""
    limit = draws.state.limits.request_bytes
    if draws.chance(0.3):
        draws.send("KV/Put", {"key": draws.key(), "value": bytes(limit)}, others=0)
        return
    for key in draws.keys[: draws.pick((1, 3))]:  # three exceed gRPC's usual limit of 4 MiB
        value = draws.random.randbytes(max(limit - _ENVELOPE_BYTES, 0))
        draws.send("KV/Put", {"key": key, "value": value}, others=0)
    as_json = any(draws.as_json() for _ in range(8))
    draws.session.call(draws.member(), "KV/Range", EVERYTHING, as_json=as_json)


def _many(draws: Draws) -> None:
    """Put many keys, and often delete them in one revision."""
    prefix = draws.key()[:1] + b"/many/"
    size = min(draws.state.limits.txn_ops, 100)
    for first in range(0, _MANY, size):
        puts = [{"request_put": {"key": b"%s%d" % (prefix, first + n)}} for n in range(size)]
        draws.session.call(draws.member(), "KV/Txn", {"success": puts})
    if draws.chance(0.6):
        draws.send("KV/DeleteRange", {"key": prefix, "range_end": prefix + b"\xff"}, others=0)


KINDS: Final = (
    RequestKind("put", _put, 10),
    RequestKind("delete", _delete, 3),
    RequestKind("transaction", _transaction, 12),
    RequestKind("compaction", compact, 2),
    RequestKind("large", _large, 0.15),
    RequestKind("many", _many, 0.08),
    RequestKind("read", _read, 10, is_change=False),
    RequestKind("malformed", _malformed, 3, is_change=False),
    RequestKind("most-operations", _most_operations, 0.5, is_change=False),
)
