"""KV.RangeStream: a large range, sent in parts (RST-01..08).

Only one part is made at a time. The next is read when the client has consumed enough of the earlier
ones, so a stream needs memory for one part, however large the range is. A reader that is too slow
for the cluster's compactions gets an error (RST-06); it never delays them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial

from kvstore.api.errors import LEADER_CHANGED, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply.checks import check_range_stream
from kvstore.server.apply.operations import encode_range
from kvstore.server.front.calls import Call
from kvstore.server.front.router import single_request
from kvstore.server.mvcc.keyvalue import length_delimited
from kvstore.server.mvcc.range import Part, Range, range_parts
from kvstore.server.mvcc.steps import in_one_slice
from kvstore.server.rpc.core import Core

Send = Callable[[bytes], Awaitable[None]]


class RangeStreamService:
    def __init__(self, core: Core) -> None:
        self._core = core

    async def range_stream(
        self, call: Call, requests: AsyncIterator[rpc_pb2.RangeRequest], send: Send
    ) -> None:
        """Send a range in parts. The last one has the last key, header, more and count (RST-03).

        Raises:
            EtcdError: errors of the checks; FUTURE_REV; COMPACTED (RST-06); LEADER_CHANGED if a
                snapshot replaced the store, because the stream cannot continue then.
        """
        core = self._core
        request = await single_request(requests)
        check_range_stream(request)
        await (core.local_read() if request.serializable else core.read_index())
        next_part = partial(next, self._parts(call, request), None)
        while (part := await core.reader.run(call, partial(in_one_slice, next_part))) is not None:
            if part:
                await send(part)

    def _parts(self, call: Call, request: rpc_pb2.RangeRequest) -> Iterator[bytes]:
        """Yield the responses. An empty one lets the caller pause between slices."""
        core = self._core
        core.callers.check_again(call, request)
        core.store.ranges += 1
        revision, installs = core.store.revision, core.reader.installs
        for part in range_parts(core.store, request):
            yield self._encode(part, revision) if part.last or part.key_values else b""
            if core.reader.installs != installs:
                raise EtcdError(LEADER_CHANGED)

    def _encode(self, part: Part, revision: int) -> bytes:
        header = self._core.header(revision) if part.last else b""
        body = encode_range(Range(part.key_values, part.more, part.count, revision))
        return length_delimited(b"\n", header + body)
