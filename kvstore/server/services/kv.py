"""The KV service: checks requests, proposes writes, and reads once the local state is fresh.

Writes enter the log as the client's own message; reads never enter it (RNG-28). Long ranges are
read in slices, and the event loop runs in between.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from time import perf_counter

from kvstore.api.errors import EtcdError, Status
from kvstore.pb import rpc_pb2
from kvstore.server.apply import fast_path
from kvstore.server.apply.admission import Admitted, admit_simple, admit_txn
from kvstore.server.apply.checks import check_delete_range, check_op_count, check_put, check_range
from kvstore.server.apply.operations import Pieces, range_response_steps
from kvstore.server.apply.quota import put_cost, txn_cost
from kvstore.server.apply.simple import SimpleTxn, parse_simple
from kvstore.server.apply.txn import read_only_response_steps
from kvstore.server.auth.tokens import Identity
from kvstore.server.client_port.calls import Call, Timing
from kvstore.server.containment import contain
from kvstore.server.histogram import FAST_S
from kvstore.server.mvcc.keyvalue import long_put, plain_put
from kvstore.server.mvcc.steps import Steps, join_steps
from kvstore.server.mvcc.store import Store
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.reader import Read

KEY_TAG = 0x0A
"""The protobuf tag of `RangeRequest.key`."""
SERIALIZABLE = b"\x38\x01"
"""The encoding of ``serializable: true`` in a RangeRequest."""
LIMIT_ONE = b"\x18\x01"
"""The encoding of ``limit: 1``, which Kubernetes adds to each get. It changes no response."""
COUNT_ONE = b"\x20\x01"
"""The encoding of ``count: 1`` in a RangeResponse."""
FAST_GET_BYTES = 16_384
"""Longest cached response to a get that bypasses the queue of reads."""
PARSED_OP_BYTES = 400
"""Memory that an operation of a transaction takes once it is parsed."""


class KVService:
    """Range, Put, DeleteRange, Txn and Compact.

    Attributes:
        range_times: duration of ranges, without their wait for the read index.
        read_only_txn_times: duration of read-only transactions, from arrival to response.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self.range_times = Timing(FAST_S)
        self.read_only_txn_times = Timing()

    def put(self, call: Call, request: rpc_pb2.PutRequest) -> Awaitable[bytes] | None:
        core = self._core
        if core.member.quota.exceeded(put_cost(request)):
            return core.no_space()
        check_put(request)
        core.propose_call(call, Kind.PUT)
        return None

    def fast_put(self, call: Call, body: bytes) -> bool:
        """Fast path: propose a put that has only a key and a value, without parsing it."""
        core = self._core
        key_end = plain_put(body) or (not core.callers.on and long_put(body))
        if not key_end or core.member.quota.near(len(body)):
            return False
        caller = None
        if core.callers.on:
            caller = core.callers.writer(call, body[2:key_end])
            if caller is None:
                return False
        core.propose_call(call, Kind.PUT, caller)
        return True

    def delete_range(self, call: Call, request: rpc_pb2.DeleteRangeRequest) -> None:
        check_delete_range(request)
        self._core.propose_call(call, Kind.DELETE_RANGE)

    def range(self, call: Call, request: rpc_pb2.RangeRequest) -> None:
        check_range(request)
        if request.serializable:
            self._core.member.local_reads.add(partial(contain, call, self._read, call, request))
        else:
            self._core.member.read_index(partial(contain, call, self._read, call, request))

    def fast_get(self, call: Call, body: bytes) -> bool:
        """Fast path: serve a get of one key, without parsing the request."""
        if len(body) < 3 or body[0] != KEY_TAG or not 0 < body[1] < 0x80:
            return False
        end = body[1] + 2
        callers = self._core.callers
        if len(body) == end or body[end:] == LIMIT_ONE:
            # Identify the caller now, because its token may expire while the get waits.
            if callers.on and callers.grants(call) is None:
                return False
            self._core.member.read_index(partial(contain, call, self._get, call, body[2:end]))
        elif body[end:] == SERIALIZABLE and not callers.on:
            self._core.member.local_reads.add(partial(contain, call, self._get, call, body[2:end]))
        else:
            return False
        return True

    def _get(self, call: Call, key: bytes, error: Status | None) -> None:
        core = self._core
        store = core.store
        field = store.fields.kept.get(key) or store.written_field(key)
        if (
            field is None
            or len(field) > FAST_GET_BYTES
            or error is not None
            or (core.callers.on and core.callers.reader(call, key) is None)
        ):
            self._read(call, rpc_pb2.RangeRequest(key=key), error)
            return
        store.ranges += 1
        self.range_times.ok.counts[0] += 1  # a lookup falls into the first bucket, 0.1 ms
        call.reply(core.header(store.newest) + field + COUNT_ONE)

    def txn(self, call: Call, request: rpc_pb2.TxnRequest) -> Awaitable[bytes] | None:
        admitted = self._admit(request, len(call.body))
        if admitted is None:
            return self._core.no_space()
        if admitted.read_only:
            begin = partial(self._authorized_read, read_only_response_steps, call, request)
            self._read_only_txn(call, begin, admitted, call.reply, call.fail, call.is_over)
        else:
            request_id = self._core.propose_call(call, Kind.TXN)
            size = len(call.body) + admitted.operations * PARSED_OP_BYTES
            self._core.member.proposals.keep_parsed(request_id, request, size)
        return None

    def fast_txn(self, call: Call, body: bytes) -> bool:
        """Fast path: serve a simple transaction (`apply.simple`), unless it might be refused."""
        core = self._core
        txn = parse_simple(body)
        if txn is None:
            return False
        caller = None
        if core.callers.on:
            caller = self._permitted(call, txn)
            if caller is None:
                return False
        elif call.credentials is not None:
            return False  # this member may not know yet that authentication is on
        admitted = admit_simple(txn, core.max_txn_ops)
        if admitted is None:
            return False
        if admitted.read_only:
            begin = partial(self._simple_steps, call, txn)
            self._read_only_txn(call, begin, admitted, call.reply, call.fail, call.is_over)
        elif core.member.quota.near(len(body)):
            return False
        else:
            request_id = core.propose_call(call, Kind.TXN, caller)
            size = len(body) + admitted.operations * PARSED_OP_BYTES
            core.member.proposals.keep_parsed(request_id, txn, size)
        return True

    def _permitted(self, call: Call, txn: SimpleTxn) -> Identity | None:
        """Return the caller if the fast path can tell that it may run `txn`, else None."""
        core = self._core
        grant = core.callers.grants(call)
        return grant[0] if grant and fast_path.is_permitted(txn, grant[1], core.lessor) else None

    def _simple_steps(self, call: Call, txn: SimpleTxn) -> Steps[bytes]:
        """Authorize and run a simple read-only transaction, on the fast path if possible."""
        core = self._core
        if not core.callers.on or self._permitted(call, txn):
            body = fast_path.read_only_response(core.store, txn)
            if body is not None:
                return core.header(core.store.revision) + body
        request = rpc_pb2.TxnRequest.FromString(call.body)
        return (yield from self._authorized_read(read_only_response_steps, call, request))

    def run_txn(self, request: rpc_pb2.TxnRequest, call: Call) -> Awaitable[bytes]:
        """Run a transaction for another service."""
        core = self._core
        admitted = self._admit(request, request.ByteSize())
        if admitted is None:
            return core.no_space()
        if not admitted.read_only:
            return core.propose(Kind.TXN, request.SerializeToString(), call)
        end: asyncio.Future[bytes] = core.loop.create_future()
        begin = partial(self._authorized_read, read_only_response_steps, call, request)
        self._read_only_txn(call, begin, admitted, end.set_result, end.set_exception, end.done)
        return end

    def _admit(self, request: rpc_pb2.TxnRequest, size: int) -> Admitted | None:
        """Check a transaction of `size` bytes. Returns None if it exceeds the quota."""
        core = self._core
        quota = core.member.quota
        if quota.near(size):
            check_op_count(request, core.max_txn_ops)
            if quota.exceeded(txn_cost(request)):
                return None
        return admit_txn(request, core.store.index, core.max_txn_ops, core.max_txn_keys)

    def _read_only_txn(
        self,
        call: Call,
        begin: Callable[[], Steps[bytes]],
        admitted: Admitted,
        done: Callable[[bytes], object],
        failed: Callable[[Exception], object],
        is_cancelled: Callable[[], bool],
    ) -> None:
        """Queue a read-only transaction with the other reads. It does not enter the log."""
        began = perf_counter()
        times = self.read_only_txn_times

        def succeed(response: bytes) -> None:
            times.ok.observe(perf_counter() - began)
            done(response)

        def fail(error: Exception) -> None:
            times.failed.observe(perf_counter() - began)
            if not is_cancelled():
                failed(error)

        def start(error: Status | None) -> None:
            if error is not None:
                fail(EtcdError(error))
                return
            size = admitted.operations * PARSED_OP_BYTES
            read = Read(call, begin, succeed, fail, is_cancelled, size, is_unary=True)
            self._core.reader.start(read)

        if admitted.serializable:
            self._core.member.local_reads.add(partial(contain, call, start))
        else:
            self._core.member.read_index(partial(contain, call, start))

    async def compact(self, call: Call, request: rpc_pb2.CompactionRequest) -> bytes:
        core = self._core
        failure: EtcdError | None = None
        response = b""
        try:
            response = await core.propose(Kind.COMPACT, request.SerializeToString(), call)
        except EtcdError as error:
            failure = error
        if request.physical:
            await core.compacted()
        if failure is not None:
            raise failure
        return response

    def _read(self, call: Call, request: rpc_pb2.RangeRequest, error: Status | None) -> None:
        """Pass a range to the reader, unless the wait for the read index has failed."""
        if error is not None:
            call.reply(error)
            return
        begin = partial(self._range_steps, call, request)
        read = Read(call, begin, call.reply, call.fail, call.is_over, is_unary=True)
        self._core.reader.start(read)

    def _range_steps(self, call: Call, request: rpc_pb2.RangeRequest) -> Steps[bytes]:
        began = perf_counter()
        try:
            response = yield from self._authorized_read(range_response_steps, call, request)
        except EtcdError:
            self.range_times.failed.observe(perf_counter() - began)
            raise
        self.range_times.ok.observe(perf_counter() - began)
        return response

    def _authorized_read[Request](
        self, read: Callable[[Store, Request], Steps[Pieces]], call: Call, request: Request
    ) -> Steps[bytes]:
        """Read and encode a response. Authorize the caller both before and after the read."""
        core = self._core
        core.callers.check_again(call, request)
        checked_at = core.member.applied_index
        revision, pieces = yield from read(core.store, request)
        pieces.insert(0, core.header(revision))
        response = yield from join_steps(pieces)
        if core.member.applied_index != checked_at:
            core.callers.check_again(call, request)
        return response
