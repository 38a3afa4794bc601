"""Requests in the log: keys, names and options in etcd's form, secrets never."""

import tracemalloc
from collections.abc import Iterator
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message_factory import GetMessageClass
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.api.describe import MAX_DESCRIPTION, SHOWN, SIZED, describe
from kvstore.pb import election_pb2, health_pb2, lock_pb2, rpc_pb2
from kvstore.pb.fields import is_repeated

TEXTS = {
    "shown": """
        authpb.Permission: key range_end
        etcdserverpb.AuthRoleAddRequest: name
        etcdserverpb.AuthRoleDeleteRequest: role
        etcdserverpb.AuthRoleGetRequest: role
        etcdserverpb.AuthRoleGrantPermissionRequest: name
        etcdserverpb.AuthRoleRevokePermissionRequest: role key range_end
        etcdserverpb.AuthUserAddRequest: name
        etcdserverpb.AuthUserChangePasswordRequest: name
        etcdserverpb.AuthUserDeleteRequest: name
        etcdserverpb.AuthUserGetRequest: name
        etcdserverpb.AuthUserGrantRoleRequest: user role
        etcdserverpb.AuthUserRevokeRoleRequest: name role
        etcdserverpb.AuthenticateRequest: name
        etcdserverpb.Compare: key range_end
        etcdserverpb.DeleteRangeRequest: key range_end
        etcdserverpb.DowngradeRequest: version
        etcdserverpb.MemberAddRequest: peerURLs
        etcdserverpb.MemberUpdateRequest: peerURLs
        etcdserverpb.PutRequest: key
        etcdserverpb.RangeRequest: key range_end
        etcdserverpb.WatchCreateRequest: key range_end
        grpc.health.v1.HealthCheckRequest: service
        v3electionpb.CampaignRequest: name
        v3electionpb.LeaderKey: name key
        v3electionpb.LeaderRequest: name
        v3lockpb.LockRequest: name
        v3lockpb.UnlockRequest: key
    """,
    "sized": """
        etcdserverpb.Compare: value
        etcdserverpb.PutRequest: value
        v3electionpb.CampaignRequest: value
        v3electionpb.ProclaimRequest: value
    """,
    "left out": """
        etcdserverpb.AuthUserAddRequest: password hashedPassword
        etcdserverpb.AuthUserChangePasswordRequest: password hashedPassword
        etcdserverpb.AuthenticateRequest: password
    """,
}
"""Every text that a client can send, by how the log treats it."""


def messages(descriptor: Any, found: set[Any]) -> set[Any]:
    """Add a message type, and all that its fields hold, to those found."""
    if descriptor not in found:
        found.add(descriptor)
        for field in descriptor.fields:
            if field.message_type is not None:
                messages(field.message_type, found)
    return found


def texts_of_requests() -> Iterator[Any]:
    """All text fields of what the services take."""
    requests: set[Any] = set()
    for module in (rpc_pb2, lock_pb2, election_pb2, health_pb2):
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                messages(method.input_type, requests)
    for request in requests:
        for field in request.fields:
            if field.type in (FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_STRING):
                yield field


def test_every_text_of_a_request_is_classified() -> None:
    """A new field is left out of the log until somebody decides here that it holds no secret."""
    wanted = {
        f"{message}.{field}": treatment
        for treatment, table in TEXTS.items()
        for message, _, fields in (line.strip().partition(": ") for line in table.splitlines())
        for field in fields.split()
    }
    names = {"shown": SHOWN, "sized": SIZED}
    found = {
        field.full_name: next((how for how in names if field.name in names[how]), "left out")
        for field in texts_of_requests()
    }
    assert found == wanted


def test_no_text_but_names_and_keys_is_told() -> None:
    """The classes hold for what is written, not only for the table."""
    for field in texts_of_requests():
        text = "hunter2" if field.type == FieldDescriptor.TYPE_STRING else b"hunter2"
        value = [text] if is_repeated(field) else text
        request = GetMessageClass(field.containing_type)(**{field.name: value})
        assert ("hunter2" in describe(request)) == (field.name in SHOWN), field.full_name


def test_a_put_is_told_by_key_and_size() -> None:
    request = rpc_pb2.PutRequest(key=b"foo", value=b"secret", lease=7, prev_kv=True)
    assert describe(request) == 'key:"foo" value_size:6 lease:7 prev_kv:true'


def test_a_range_is_told_by_its_options() -> None:
    request = rpc_pb2.RangeRequest(key=b"a", range_end=b"b", limit=3, sort_order="DESCEND")
    assert describe(request) == 'key:"a" range_end:"b" limit:3 sort_order:DESCEND'


def test_an_unknown_enum_value_is_told_by_its_number() -> None:
    assert describe(rpc_pb2.RangeRequest(key=b"a", sort_order=9)) == 'key:"a" sort_order:9'


@given(st.binary(min_size=1))
@settings(max_examples=50)
def test_keys_that_are_no_text_stay_one_printable_line(key: bytes) -> None:
    described = describe(rpc_pb2.RangeRequest(key=key))
    described.encode()
    assert described.startswith('key:"')


def test_a_transaction_is_told_with_its_nested_requests_and_no_value() -> None:
    request = rpc_pb2.TxnRequest()
    request.compare.add(key=b"k", target="VALUE", value=b"secret")
    request.success.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=b"k", value=b"secret"))
    request.failure.add().request_txn.success.add().request_range.key = b"deep"
    described = describe(request)
    assert "secret" not in described
    assert 'success:<request_put:<key:"k" value_size:6 > >' in described
    assert 'failure:<request_txn:<success:<request_range:<key:"deep" > > > >' in described


def test_a_description_is_cut_at_its_limit() -> None:
    described = describe(rpc_pb2.PutRequest(key=bytes(10 * MAX_DESCRIPTION)))
    assert len(described) == MAX_DESCRIPTION + len("...")


def test_no_more_is_made_than_shown() -> None:
    """A transaction of 2 MB that is refused may not hold up others for its line in the log."""
    request = rpc_pb2.TxnRequest()
    request.ParseFromString(b"\x12\x02\x12\x00" * 200_000)
    tracemalloc.start()
    try:
        described = describe(request)
        assert tracemalloc.get_traced_memory()[1] < 100 * MAX_DESCRIPTION
    finally:
        tracemalloc.stop()
    assert described.startswith("success:<request_put:< > > success:<request_put:<")
