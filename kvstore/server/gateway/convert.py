"""Convert requests from JSON and responses to JSON, without blocking the event loop.

Small messages are converted at once. One thread converts the rest, for all clients: several threads
would take the GIL from the event loop more often. Neither the JSON parser nor protobuf can be
interrupted, not even in a thread, so the number of values in a request is limited.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from google.protobuf.message import Message

from kvstore.api.errors import TOO_MANY_OPS, Code, EtcdError, Status
from kvstore.api.rpcs import Rpc
from kvstore.pb.rpc_pb2 import TxnRequest
from kvstore.server.gateway.json_in import BadJson, decode
from kvstore.server.gateway.json_out import encode

MAX_VALUES: Final = 50_000
"""Approximate limit on the values in one request's JSON. The parser takes up to 40 ms for that
many. The largest transaction that passes the checks has about 30,000."""

INLINE_VALUES: Final = 500
INLINE_BYTES: Final = 65_536
"""Largest request that is converted on the event loop, which takes at most 2 ms."""

THREAD_BYTES: Final = 32_768
"""Larger responses are converted by the thread: at this size, small key-values take 9 ms."""

_THREAD: Final = ThreadPoolExecutor(1, thread_name_prefix="json")


async def request_message(route: Rpc, body: bytes) -> bytes:
    """Convert a JSON body to a serialized request. Raises EtcdError."""
    if len(body) <= INLINE_BYTES and count_values(body) <= INLINE_VALUES:
        return _read(route, body)
    return await asyncio.get_running_loop().run_in_executor(_THREAD, _read, route, body)


async def response_json(response: type[Message], *pieces: bytes) -> bytes:
    """Convert a serialized response, given in one or several pieces, to JSON."""
    if len(pieces) == 1 and len(pieces[0]) < THREAD_BYTES:
        return _write(response, pieces)
    return await asyncio.get_running_loop().run_in_executor(_THREAD, _write, response, pieces)


def count_values(text: bytes) -> int:
    """Return an upper limit for the number of values in a JSON text, or in a piece of one."""
    return text.count(b",") + text.count(b"[") + text.count(b"{")


def check_values(route: Rpc, count: int) -> None:
    if count <= MAX_VALUES:
        return
    if route.request is TxnRequest:
        raise EtcdError(TOO_MANY_OPS)
    text = f"too many values in the request: more than {MAX_VALUES}"
    raise EtcdError(Status(Code.INVALID_ARGUMENT, text))


def _read(route: Rpc, body: bytes) -> bytes:
    check_values(route, count_values(body))
    try:
        return decode(route.request, body).SerializeToString()
    except BadJson as error:
        raise EtcdError(Status(Code.INVALID_ARGUMENT, str(error))) from None


def _write(response: type[Message], pieces: tuple[bytes, ...]) -> bytes:
    return encode(response.FromString(b"".join(pieces))).encode()
