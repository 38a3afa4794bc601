"""Long requests and responses are converted beside the event loop, and have a limit of values."""

from __future__ import annotations

import asyncio
import json
from typing import cast

import pytest

from kvstore.api.errors import TOO_MANY_OPS, Code, EtcdError
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.pb.rpc_pb2 import RangeResponse, TxnRequest
from kvstore.server.front.exchange import Exchange
from kvstore.server.gateway.convert import (
    INLINE_BYTES,
    INLINE_VALUES,
    MAX_VALUES,
    THREAD_BYTES,
    request_message,
    response_json,
)
from kvstore.server.gateway.routes import ROUTES
from kvstore.server.gateway.streams import STEP_BYTES, Requests
from tests.server.front.service import iterations_during
from tests.server.scheduling.processor import always_late

PUT, TXN, WATCH = ROUTES["/v3/kv/put"], ROUTES["/v3/kv/txn"], ROUTES["/v3/watch"]


def test_other_tasks_run_while_a_long_request_is_read() -> None:
    compares = [{"key": "YQ=="}] * (MAX_VALUES // 4)
    body = json.dumps({"compare": compares}).encode()
    iterations, message = iterations_during(lambda: request_message(TXN, body))
    assert len(TxnRequest.FromString(message).compare) == len(compares)
    assert iterations > 10


def test_other_tasks_run_while_a_long_response_is_written() -> None:
    pairs = [KeyValue(key=b"%d" % i) for i in range(THREAD_BYTES)]
    response = RangeResponse(kvs=pairs).SerializeToString()
    iterations, text = iterations_during(lambda: response_json(RangeResponse, response))
    assert len(json.loads(text)["kvs"]) == len(pairs)
    assert iterations > 10


@pytest.mark.parametrize("values", [1, INLINE_VALUES + 1])
@pytest.mark.parametrize("size", [3, 2 * INLINE_BYTES])
def test_the_way_makes_no_difference(values: int, size: int) -> None:
    """Neither to what is read nor to what is refused."""
    body = b'{"x":[' + b"0," * values + b'0],"value":"' + b"A" * 4 * size + b'"%s}'
    _, message = iterations_during(lambda: request_message(PUT, body % b""))
    assert PUT.request.FromString(message).value == bytes(3 * size)
    with pytest.raises(EtcdError, match="invalid value for bytes field key: 7") as refused:
        asyncio.run(request_message(PUT, body % b',"key":7'))
    assert refused.value.code == Code.INVALID_ARGUMENT


@pytest.mark.parametrize("value", [b"{}", b"[]", b"0"])
def test_a_request_with_too_many_values_is_not_parsed(value: bytes) -> None:
    """The parser cannot be interrupted; it would find garbage at the end."""
    body = b'{"compare":[' + (value + b",") * MAX_VALUES + b"garbage"
    with pytest.raises(EtcdError) as refused:
        asyncio.run(request_message(TXN, body))
    assert (refused.value.code, refused.value.message) == (TOO_MANY_OPS.code, TOO_MANY_OPS.message)
    with pytest.raises(EtcdError, match=f"too many values in the request: more than {MAX_VALUES}"):
        asyncio.run(request_message(PUT, body))


def test_other_tasks_run_while_the_body_of_a_stream_is_looked_at() -> None:
    """Also when all of it is there already."""
    pieces = [b" " * STEP_BYTES] * 50 + [b" " * 10**6, b""]

    class Body:
        async def read(self) -> bytes:
            return pieces.pop(0)

    requests = Requests(WATCH, cast(Exchange, Body()), 10**6, always_late())
    iterations, request = iterations_during(requests.next)
    assert request is None
    assert iterations > 100
