"""Estimate how much work a transaction is, before it is proposed.

A request of 2 kB can make every member look at millions of keys. Compares decide the outcome, so
all members evaluate them in one go. The member that the client called also reads the ranges of a
writing transaction in one go. Nothing else runs on a member in that time, not even heartbeats.

Counting keys costs two bisections per interval; values must be read to know their size. Applying
uses neither, because members of different versions must agree there: whatever is in the log is
carried out.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from kvstore import errors
from kvstore.errors import EtcdError
from kvstore.mvcc.index import KeyIndex
from kvstore.mvcc.range import in_key_order, interval, is_filtered
from kvstore.mvcc.store import Store
from kvstore.pb.rpc_pb2 import Compare, RangeRequest, RequestOp, TxnRequest

MAX_TXN_KEYS: Final = 100_000
"""Maximum number of keys in all intervals of one transaction: 0.1 to 0.7 s of work. etcd has no
such limit; a hundred sorted ranges over 20,000 keys block it for three seconds."""

MAX_TXN_VALUE_BYTES: Final = 256 << 20
"""Maximum size of the values that one transaction reads without returning them: 0.2 s of work."""


def check_work(index: KeyIndex, request: TxnRequest, *, read_only: bool) -> None:
    """Raise TOO_MANY_KEYS if a transaction would block members for too long.

    Args:
        read_only: its ranges are read in slices (see `mvcc.steps`), so they do not count.
    """
    if _keys_of(index, request, read_only) > MAX_TXN_KEYS:
        raise EtcdError(errors.TOO_MANY_KEYS)


def check_values(store: Store, request: TxnRequest, *, read_only: bool) -> None:
    """Raise TOO_MANY_BYTES if the keys that `check_work` has allowed have too large values.

    Values that are returned do not count: the size of the answer bounds them.
    """
    values = _Values(store)
    values.add_compares(request)
    if not read_only:
        values.add_branches(request)


class _Values:
    """Sums up the values on the costliest path of a transaction, and stops at the limit."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._sizes: dict[bytes, int] = {}
        self._sum = 0
        self._looked_at = 0
        """Keys on all paths. Nested transactions have many more than the costliest one."""

    def add_compares(self, request: TxnRequest) -> None:
        for compare in request.compare:
            if compare.target in (Compare.VALUE, Compare.LEASE):
                self._add(compare, 0)

    def add_branches(self, request: TxnRequest) -> None:
        before = most = self._sum
        for branch in (request.success, request.failure):
            self._sum = before
            for op in branch:
                read = op.request_range
                if op.HasField("request_txn"):
                    self.add_compares(op.request_txn)
                    self.add_branches(op.request_txn)
                elif read.sort_target == RangeRequest.VALUE and not read.count_only:
                    self._add(read, 0)
                elif read.keys_only and not read.count_only:
                    self._add(read, read.limit)
            most = max(most, self._sum)
        self._sum = most

    def _add(self, where: Compare | RangeRequest, limit: int) -> None:
        keys = self._store.index.live.irange(*interval(where.key, where.range_end), (True, False))
        for key in islice(keys, limit if limit > 0 else None):
            if key not in self._sizes:
                self._sizes[key] = len(self._store.get(key) or b"")
            self._sum += self._sizes[key]
            self._looked_at += 1
            if self._sum > MAX_TXN_VALUE_BYTES:
                raise EtcdError(errors.TOO_MANY_BYTES)
            if self._looked_at > 2 * MAX_TXN_KEYS:
                raise EtcdError(errors.TOO_MANY_KEYS)


def _keys_of(index: KeyIndex, request: TxnRequest, read_only: bool) -> int:
    keys = 0
    for compare in request.compare:
        if compare.range_end:
            keys += index.count_live(*interval(compare.key, compare.range_end))
    if read_only:
        return keys
    return keys + max(_keys_of_ops(index, request.success), _keys_of_ops(index, request.failure))


def _keys_of_ops(index: KeyIndex, ops: Iterable[RequestOp]) -> int:
    keys = 0
    for op in ops:
        if op.HasField("request_range"):
            if op.request_range.range_end:
                keys += _keys_of_range(index, op.request_range)
        elif op.HasField("request_txn"):
            keys += _keys_of(index, op.request_txn, read_only=False)
    return keys


def _keys_of_range(index: KeyIndex, request: RangeRequest) -> int:
    """Return how many keys a range looks at: all, unless the first ones in key order are enough."""
    start, end = interval(request.key, request.range_end)
    keys = index.count_live(start, end)
    if request.revision > 0:
        keys += index.count_dead(start, end)
    elif request.count_only and not is_filtered(request):
        keys = 0
    elif request.limit > 0 and in_key_order(request) and not is_filtered(request):
        keys = min(keys, request.limit)
    return keys
