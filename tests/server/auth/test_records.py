"""The stored form of users and roles, which etcd reads and writes through snapshots."""

from itertools import accumulate, product

import pytest

from kvstore.pb.auth_pb2 import Permission
from kvstore.pb.rpc_pb2 import AuthUserAddRequest, AuthUserChangePasswordRequest
from kvstore.server.auth.records import (
    ROLES,
    USERS,
    Role,
    User,
    decode_role,
    decode_user,
    encode_role,
    encode_user,
)
from kvstore.server.auth.store import AuthStore
from kvstore.server.storage.backend.contract import AUTH
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.storage.errors import CorruptBackend
from tests.server.auth.stores import READ, WRITE, enabled_store, granting

LENGTHS = (1, 127, 128, 129, 255, 256, 16_383, 16_384, 70_000)


def test_the_table_has_etcds_keys_and_messages():
    """AUT-06: no hash is stored for a user without password."""
    backend = MemoryBackend()
    store = enabled_store((WRITE, b"a", b"c"), backend=backend)
    store.user_add(AuthUserAddRequest(name="cn", hashedPassword="x", options={"no_password": True}))
    table = {
        b"auth\0authEnabled": b"\1",
        b"auth\0authRevision": bytes(7) + b"\x08",
        b"authRoles\0some": b"\x0a\x04some\x12\x08\x08\x01\x12\x01a\x1a\x01c",
        b"authUsers\0ann": b"\x0a\x03ann\x12\x0bhash of ann\x1a\x04some\x22\x00",
        b"authUsers\0cn": b"\x0a\x02cn\x22\x02\x08\x01",
        b"authUsers\0root": b"\x0a\x04root\x12\x0chash of root\x1a\x04root\x22\x00",
    }
    assert dict(backend.scan(AUTH, b"", None)) == table
    store.user_change_password(AuthUserChangePasswordRequest(name="cn", hashedPassword="x"))
    store.auth_disable()
    table |= {b"auth\0authEnabled": b"\0", b"auth\0authRevision": bytes(7) + b"\x0a"}
    assert dict(backend.scan(AUTH, b"", None)) == table


def test_fields_of_any_length_are_written_as_protobuf_does_and_read_back():
    for length, count in product(LENGTHS, range(3)):
        content = b"\xff" * length
        user = User("ü" * length, content, ("a", "b")[:count], no_password=count == 1)
        role = Role("ü" * length, (Permission(key=content),) * count)
        assert decode_user(encode_user(user)) == user
        assert decode_role(encode_role(role)) == role
        # A permission's key has the same field number as a user's password.
        assert Permission(key=content).SerializeToString() in encode_user(user)


def test_absent_fields_are_empty_and_unknown_ones_are_skipped():
    for value in (b"", b"\x02\x01x", b"\x2a\x01x", b"\x8a\x01\x01x"):
        assert decode_user(value) == User("")
        assert decode_role(value) == Role("")


def test_unknown_keys_in_the_table_are_ignored():
    backend = MemoryBackend()
    for key in (b"auth\0a", b"auth\0authOther", b"auth\0z", b"other"):
        for value in (b"\1", b"\2"):
            backend.put(AUTH, key, value)
            store = AuthStore(backend)
            assert (store.enabled, store.revision, store.user_list()) == (False, 1, [])


def test_a_record_is_refused_if_it_ends_within_a_field():
    fields = [b"\x0a\x01a", b"\x12\x80\x01" + bytes(128), b"\x1a\x01r"]
    value = b"".join(fields)
    for cut in set(range(1, len(value))) - set(accumulate(map(len, fields))):
        with pytest.raises(ValueError, match=r"byte \d+"):
            decode_user(value[:cut])


def test_only_length_delimited_fields_with_a_length_of_at_most_ten_bytes_are_read():
    assert decode_user(b"\x0a\x81" + b"\x80" * 8 + b"\0a") == User("a")
    other_types = [bytes((tag, 1, 97)) for tag in range(8, 16) if tag != 0x0A]
    for value in (*other_types, b"\x0a\x81" + b"\x80" * 9 + b"\0a"):
        with pytest.raises(ValueError, match=r"byte \d+"):
            decode_user(value)


def test_a_damaged_record_is_named():
    reasons = {
        b"\x0a\x03bob": "bob",
        b"\x0a\x03amy": "amy",
        b"\x0a\x05ann": "byte 2",
        b"\x0a\x01\xff": "utf-8",
        b"\x0a\x03ann\x12\x01\x08\x22\x01\x08": "message",
    }
    for prefix, (value, reason) in product((USERS, ROLES), reasons.items()):
        backend = MemoryBackend()
        backend.put(AUTH, prefix + b"ann", value)
        with pytest.raises(CorruptBackend, match=reason) as caught:
            AuthStore(backend)
        assert (caught.value.table, caught.value.key) == (AUTH, prefix + b"ann")


def test_a_grant_replaces_every_copy_of_its_interval_that_etcd_has_left():
    """AUT-09."""
    for ends in product((b"b", b"c"), repeat=4):
        old = [Permission(permType=WRITE, key=b"a", range_end=end) for end in ends]
        backend = MemoryBackend()
        backend.put(AUTH, ROLES + b"r", encode_role(Role("r", tuple(old))))
        store, request = AuthStore(backend), granting("r", READ, b"a", b"b")
        store.role_grant_permission(request)
        expected = [each for each in old if each.range_end == b"c"]
        expected.insert((*ends, b"b").index(b"b"), request.perm)
        assert list(store.role_get("r")) == expected


def test_a_snapshot_may_bring_a_user_whose_roles_are_unsorted_and_have_no_records():
    backend = MemoryBackend()
    backend.put(AUTH, USERS + b"ann", encode_user(User("ann", roles=("b", "a"))))
    grants = AuthStore(backend).permissions.of("ann")
    assert grants.roles == ("a", "b") and not grants.read.covers(b"a")
