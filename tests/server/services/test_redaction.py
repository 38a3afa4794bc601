"""No secret survives redaction, and the shortcuts agree with protobuf's own reading."""

import pytest
from google.protobuf.descriptor import FieldDescriptor
from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.rpcs import find_rpc
from kvstore.pb import rpc_pb2
from kvstore.pb.fields import is_repeated
from kvstore.server.auth.checks import RULES
from kvstore.server.services.redaction import outline, redactors

SECRET_FIELDS = {"value", "password", "hashedPassword", "token", "blob"}
numbers = st.integers(0, 2**63 - 1)
headers = st.builds(
    rpc_pb2.ResponseHeader, cluster_id=numbers, member_id=numbers, revision=numbers.filter(bool)
)
pairs = st.fixed_dictionaries(
    {"key": st.binary(min_size=1), "value": st.binary(), "lease": numbers}
)


def variants(kind, depth=3):
    """Yield the fields of messages, each with one secret, for every place that can hold one."""
    for field in kind.fields:
        if field.message_type is not None and depth:
            found = variants(field.message_type, depth - 1)
        elif field.name in SECRET_FIELDS:
            found = [b"hunter2" if field.type == FieldDescriptor.TYPE_BYTES else "hunter2"]
        else:
            found = []
        yield from ({field.name: [each] if is_repeated(field) else each} for each in found)


def test_no_rpc_keeps_a_value_a_password_or_a_token():
    checked = 0
    for path in RULES:
        rpc = find_rpc(path[1:])
        for kind, redact in zip((rpc.request, rpc.response), redactors(path), strict=True):
            for fields in variants(kind.DESCRIPTOR):
                if kind is rpc_pb2.RangeResponse:  # as a member writes it
                    fields.update(header={"revision": 1}, count=1)
                data = kind(**fields).SerializeToString()
                assert b"hunter2" in data
                assert b"hunter2" not in redact(data) + outline(data), (path, fields)
                checked += 1
    assert checked > 25


@given(headers, st.lists(pairs, max_size=3), st.booleans(), numbers)
def test_a_range_response_keeps_its_header_and_count(header, kvs, more, left_out):
    count = min(len(kvs) + left_out, 2**63 - 1)
    response = rpc_pb2.RangeResponse(header=header, kvs=kvs, more=more and count > 0, count=count)
    kept = redactors("/etcdserverpb.KV/Range")[1](response.SerializeToString())
    assert kept == rpc_pb2.RangeResponse(header=header, count=count).SerializeToString()


@given(headers, st.lists(pairs, max_size=3), numbers, st.booleans())
def test_an_outline_keeps_the_header_and_the_outcome(header, kvs, deleted, succeeded):
    deletion = {"header": header, "deleted": deleted}
    inner = [{"response_range": {"kvs": kvs}}]
    for kind, kept, dropped in (
        (rpc_pb2.DeleteRangeResponse, deletion, {"prev_kvs": kvs}),
        (rpc_pb2.TxnResponse, {"header": header, "succeeded": succeeded}, {"responses": inner}),
        (rpc_pb2.PutResponse, {"header": header}, {"prev_kv": {"value": b"old"}}),
    ):
        assert kind.FromString(outline(kind(**kept, **dropped).SerializeToString())) == kind(**kept)


@given(st.binary(max_size=200), st.binary(max_size=200), st.sampled_from([0, 7]))
def test_a_put_loses_only_its_value(key, value, lease):
    request = rpc_pb2.PutRequest(key=key, value=value, lease=lease).SerializeToString()
    kept = redactors("/etcdserverpb.KV/Put")[0](request)
    assert rpc_pb2.PutRequest.FromString(kept) == rpc_pb2.PutRequest(key=key, lease=lease)


@pytest.mark.parametrize("path", ["/etcdserverpb.KV/Put", "/etcdserverpb.Auth/Authenticate"])
def test_a_malformed_request_is_dropped(path):
    assert redactors(path)[0](b"\x12\x7fhunter2") == b""
