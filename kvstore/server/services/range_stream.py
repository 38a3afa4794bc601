"""KV.RangeStream: a large range, sent in parts (RST-01..08).

Only one part is made at a time. The next is read when the client has consumed enough of the earlier
ones, so a stream needs memory for one part, however large the range is. If the member's budget has
no room even for that, the stream keeps only the part's first and last key, and reads it again. A
reader that is too slow for the cluster's compactions gets an error (RST-06); it never delays them.
"""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Final

from kvstore.api.errors import LEADER_CHANGED, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply.checks import check_range_stream
from kvstore.server.apply.operations import encode_range
from kvstore.server.client_port.calls import Call
from kvstore.server.client_port.messages import framed
from kvstore.server.client_port.requests import Requests, single_request
from kvstore.server.mvcc.keyvalue import key_of, length_delimited
from kvstore.server.mvcc.range import Part, Range, range_parts
from kvstore.server.mvcc.steps import in_one_slice
from kvstore.server.services.core import Core

Send = Callable[[bytes], Awaitable[None]]

SELECTION_BYTES: Final = 100_000
"""The memory of a read between two parts, which has selected up to 1,000 further keys."""


class RangeStreamService:
    def __init__(self, core: Core) -> None:
        self._core = core

    async def range_stream(self, call: Call, requests: Requests, send: Send) -> None:
        """Send a range in parts. The last one has the last key, header, more and count (RST-03).

        Raises:
            EtcdError: errors of the checks; FUTURE_REV; COMPACTED (RST-06); LEADER_CHANGED if a
                snapshot replaced the store, because the stream cannot continue then.
        """
        core = self._core
        request = await single_request(requests)
        check_range_stream(request)
        await (core.local_read() if request.serializable else core.read_index())
        parts = _Parts(core, call, request)
        next_part = partial(in_one_slice, parts.next)
        try:
            while not parts.has_ended:
                part = await core.reader.run(call, next_part)
                if isinstance(part, _PartProducer):
                    await _produce(requests, part)
                elif part:
                    await send(part)
                del part
                parts.release()
        finally:
            parts.release()


async def _produce(requests: Requests, producer: _PartProducer) -> None:
    if (writable := requests.produce(producer)) is not None:
        await writable
    if producer.error is not None:
        raise producer.error


class _Parts:
    """Reads the parts of one stream. `request` is changed to cover the keys that are left."""

    def __init__(self, core: Core, call: Call, request: rpc_pb2.RangeRequest) -> None:
        self.has_ended = False
        self._core = core
        self._call = call
        self._request = request
        self._reading: Iterator[Part] | None = None
        self._header_revision = 0
        self._installs = 0
        self._keys_before = 0
        """The number of keys that were sent before `_reading` began."""
        self._keys = 0
        self._charged = 0

    def next(self) -> bytes | _PartProducer:
        """Return the next response. An empty one lets the caller pause between slices."""
        core = self._core
        if not self._header_revision:
            self._begin()
        if core.reader.installs != self._installs:
            raise EtcdError(LEADER_CHANGED)
        self._reading = self._reading or range_parts(core.store, self._request)
        part = next(self._reading)
        self.has_ended = part.last
        self._keys += len(part.key_values)
        if not (part.last or part.key_values):
            return b""
        encode = partial(_encode, b"", part.more, 0)
        if part.last:
            header = core.header(self._header_revision)
            encode = partial(_encode, header, part.more, self._keys_before + part.count)
        response = encode(part.key_values)
        charge = 2 * len(response) + SELECTION_BYTES  # the read still holds the values too
        if not part.key_values or core.hub.budget.can_pin():
            self._charged = charge
            core.hub.budget.pinned.used += charge
            return response
        return self._forget(part, encode, len(response))

    def release(self) -> None:
        """Give the last response's share of the budget back."""
        self._core.hub.budget.pinned.used -= self._charged
        self._charged = 0

    def _begin(self) -> None:
        core = self._core
        core.callers.check_again(self._call, self._request)
        core.store.ranges += 1
        self._request.revision = core.store.read_revision(self._request.revision)
        self._header_revision = core.store.revision
        self._installs = core.reader.installs

    def _forget(
        self, part: Part, encode: Callable[[list[bytes]], bytes], size: int
    ) -> _PartProducer:
        """Drop the read, so that the next one begins after this part. Return its producer."""
        request = self._request
        after_part = key_of(part.key_values[-1]) + b"\0"
        again = rpc_pb2.RangeRequest(
            key=key_of(part.key_values[0]),
            range_end=after_part,
            revision=request.revision,
            keys_only=request.keys_only,
        )
        request.key = after_part
        if request.limit > 0:
            request.limit -= self._keys - self._keys_before
        self._keys_before = self._keys
        self._reading = None
        return _PartProducer(self._core, again, encode, size)


def _encode(header: bytes, more: bool, count: int, key_values: list[bytes]) -> bytes:
    return length_delimited(b"\n", header + encode_range(Range(key_values, more, count, 0)))


class _PartProducer:
    """A part that is read again whenever its client takes more (`http2.sending.Producer`)."""

    def __init__(
        self,
        core: Core,
        request: rpc_pb2.RangeRequest,
        encode: Callable[[list[bytes]], bytes],
        size: int,
    ) -> None:
        self.size = size
        self.is_done = False
        self.error: Exception | None = None
        self._store = core.store
        self._request = request
        self._encode = encode
        self._offset = 0

    def read(self, most: int) -> bytes:
        try:
            parts = range_parts(self._store, self._request)
            key_values = [each for part in parts for each in part.key_values]
        except Exception as error:
            self.error = error
            self.close()
            return b""
        message = framed([self._encode(key_values)])
        data = message[self._offset : self._offset + most]
        self._offset += len(data)
        self.is_done = self._offset == len(message)
        return data

    def close(self) -> None:
        self.is_done = True
