"""Hunts for permission bypasses. Each sends a request that must be refused."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import grpc

from jepsen.client import Client
from kvstore.pb import auth_pb2, rpc_pb2
from tests.regressions.hunts.clusters import new_cluster

SECRET_KEY: Final = b"secret"
SECRET: Final = b"nobody is told"
OWN_KEY: Final = b"own"
"""The key that the user may read and write."""
WRITE_ONLY_KEY: Final = b"letterbox"
_TIMEOUT_S: Final = 10.0
_USER: Final = "user"
_PASSWORD: Final = "word"


class _User:
    """A client that sends one user's auth token with each call."""

    def __init__(self, client: Client, name: str, password: str) -> None:
        self._rpcs = client.rpcs
        self._metadata: tuple[tuple[str, str], ...] = ()
        request = rpc_pb2.AuthenticateRequest(name=name, password=password)
        self._metadata = (("token", self.call("Auth/Authenticate", request).token),)

    def call(self, name: str, request: Any) -> Any:
        return self._rpcs[name](request, timeout=_TIMEOUT_S, metadata=self._metadata)

    def txn(self, *operations: Any) -> Any:
        return self.call("KV/Txn", rpc_pb2.TxnRequest(success=operations))

    def watch(self, request: Any) -> Any:
        return self.call("Watch/Watch", _single_request(request))


def _single_request(request: Any) -> Iterator[Any]:
    yield rpc_pb2.WatchRequest(create_request=request)


@contextmanager
def _member_with_auth(tmp_path) -> Iterator[tuple[Client, _User, _User]]:
    """Start a member with auth enabled; yield a client, root, and a user with few permissions."""
    with new_cluster(1, tmp_path) as cluster:
        cluster.start()
        client = cluster.client(0)
        client.put(SECRET_KEY, SECRET)
        client.put(WRITE_ONLY_KEY, SECRET)
        for name, request in _set_up():
            client.call(f"Auth/{name}", request)
        yield client, _User(client, "root", _PASSWORD), _User(client, _USER, _PASSWORD)


def _set_up() -> Iterator[tuple[str, Any]]:
    for name in ("root", _USER):
        user = rpc_pb2.AuthUserAddRequest(name=name, password=_PASSWORD)
        yield "UserAdd", user
        yield "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=name)
        grant = rpc_pb2.AuthUserGrantRoleRequest(user=name, role=name)
        yield "UserGrantRole", grant
    for key, kind in ((OWN_KEY, "READWRITE"), (WRITE_ONLY_KEY, "WRITE")):
        permission = auth_pb2.Permission(key=key, permType=kind)
        allowed = rpc_pb2.AuthRoleGrantPermissionRequest(name=_USER, perm=permission)
        yield "RoleGrantPermission", allowed
    yield "AuthEnable", rpc_pb2.AuthEnableRequest()


def _unless_denied(call: Callable[[], Any]) -> Any:
    """Return the response, or None if permission was denied."""
    try:
        return call()
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.PERMISSION_DENIED:
            raise
        return None


def test_cve_2026_33343_permissions_hold_in_nested_transactions(tmp_path):
    """Read a key without permission, in a transaction inside a transaction."""
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=SECRET_KEY))
    inner = rpc_pb2.RequestOp(request_txn=rpc_pb2.TxnRequest(success=[read]))
    with _member_with_auth(tmp_path) as (_, _, user):
        assert _unless_denied(lambda: user.txn(read)) is None
        assert _unless_denied(lambda: user.txn(inner)) is None


def test_cve_2026_44283_a_previous_value_needs_read_permission(tmp_path):
    """Ask for the previous value of a write-only key, in a put inside a transaction."""
    put = rpc_pb2.PutRequest(key=WRITE_ONLY_KEY, value=b"letter", prev_kv=True)
    with _member_with_auth(tmp_path) as (_, _, user):
        assert _unless_denied(lambda: user.txn(rpc_pb2.RequestOp(request_put=put))) is None


def test_cve_2023_32082_the_keys_of_a_lease_need_read_permission(tmp_path):
    """Ask for the keys of a lease without permission to read them."""
    with _member_with_auth(tmp_path) as (_, root, user):
        grant = rpc_pb2.LeaseGrantRequest(TTL=60)
        lease = root.call("Lease/LeaseGrant", grant).ID
        put = rpc_pb2.PutRequest(key=SECRET_KEY, value=SECRET, lease=lease)
        root.call("KV/Put", put)
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)
        assert _unless_denied(lambda: user.call("Lease/LeaseTimeToLive", request)) is None


def test_ghsa_xg4h_6gfc_h4m8_an_open_ended_watch_needs_permission_for_all_keys(tmp_path):
    """Watch from the only readable key to the end of all keys."""
    create = rpc_pb2.WatchCreateRequest(key=OWN_KEY, range_end=b"\0", start_revision=1)
    with _member_with_auth(tmp_path) as (_, _, user):
        assert next(user.watch(create)).canceled
