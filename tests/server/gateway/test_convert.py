"""Long requests and responses are converted beside the event loop, and have a limit of values."""

import asyncio
import json
from typing import cast

import pytest

from kvstore.api.errors import TOO_MANY_OPS, Code, EtcdError
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.pb.rpc_pb2 import RangeResponse, TxnRequest, TxnResponse
from kvstore.server.client_port.exchange import Exchange
from kvstore.server.gateway.convert import (
    INLINE_BYTES,
    INLINE_VALUES,
    Converter,
    count_values,
    max_values,
)
from kvstore.server.gateway.json_out import encode
from kvstore.server.gateway.routes import ROUTES
from kvstore.server.gateway.streams import STEP_BYTES, Requests
from tests.server.client_port.service import iterations_during
from tests.server.scheduling.processor import always_late

PUT, TXN, WATCH = ROUTES["/v3/kv/put"], ROUTES["/v3/kv/txn"], ROUTES["/v3/watch"]
MAX_VALUES = max_values(128)


def request_message(route, body, max_txn_ops=128):
    return Converter(always_late(), max_txn_ops).request(route, body)


def keys(count):
    return RangeResponse(kvs=[KeyValue(key=b"%d" % i) for i in range(count)], count=count)


def test_other_tasks_run_while_a_long_request_is_read() -> None:
    compares = [{"key": "YQ=="}] * (MAX_VALUES // 4)
    body = json.dumps({"compare": compares}).encode()
    iterations, message = iterations_during(lambda: request_message(TXN, body))
    assert len(TxnRequest.FromString(message).compare) == len(compares)
    assert iterations > 10


@pytest.mark.parametrize("is_nested", [False, True])
def test_other_tasks_run_while_a_long_response_is_written(is_nested) -> None:
    response = keys(30_000)
    if is_nested:
        inner = {"responses": [{"response_range": response}, {"response_put": {}}]}
        response = TxnResponse(header={"revision": 7}, responses=[{"response_txn": inner}])
    converter = Converter(always_late(), 128)
    iterations, text = iterations_during(
        lambda: converter.response(type(response), response.SerializeToString())
    )
    assert text.decode() == encode(response)
    assert iterations > 10


def test_a_smaller_response_does_not_wait_for_the_bulk_ones_before_it() -> None:
    converter = Converter(always_late(), 128)
    finished = []

    async def convert(count):
        response = keys(count).SerializeToString()
        async with converter.turn(len(response)):
            await converter.response(RangeResponse, response)
        finished.append(count)

    async def scenario():
        await asyncio.gather(*map(convert, [20_000, 20_001, 20_002, 5000]))

    asyncio.run(scenario())
    assert finished == [5000, 20_000, 20_001, 20_002]


@pytest.mark.parametrize("gap", [b"", b"A" * 2000])
@pytest.mark.parametrize("marks", ["", ",", "{[", ",{,[[,"])
def test_values_are_counted_wherever_they_begin(marks, gap) -> None:
    text = gap.join(mark.encode() for mark in marks)
    assert count_values(text) == count_values(gap + text + gap) == len(marks)


def test_the_limit_of_values_follows_the_limit_of_operations() -> None:
    puts = [{"request_put": {"key": "YQ==", "value": "YQ=="}}] * 30_000
    body = json.dumps({"success": puts}).encode()
    with pytest.raises(EtcdError, match=TOO_MANY_OPS.message):
        asyncio.run(request_message(TXN, body))
    message = asyncio.run(request_message(TXN, body, max_txn_ops=len(puts)))
    assert len(TxnRequest.FromString(message).success) == len(puts)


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

    requests = Requests(WATCH, cast(Exchange, Body()), 10**6, Converter(always_late(), 128))
    iterations, request = iterations_during(requests.next)
    assert request is None
    assert iterations > 100
