"""Random changes of users and roles: `AuthStore` does what real etcd does, down to the records.

Only calls are drawn in which etcd 3.5.1 and 3.5.30 agree with each other and with etcd's own rules:
valid intervals, and one range_end for each key (see `AuthStore.role_grant_permission`). `ETCD_BIN`
names the reference.
"""

import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import grpc
import pytest

from kvstore.api.errors import Code, EtcdError
from kvstore.api.rpcs import find_rpc
from kvstore.client import Rpcs
from kvstore.pb import rpc_pb2
from kvstore.pb.auth_pb2 import Permission, UserAddOptions
from kvstore.server.auth import records
from kvstore.server.auth.passwords import MIN_COST, is_correct, without_password
from kvstore.server.auth.store import AuthStore
from kvstore.server.snapshot.file import open_snapshot
from kvstore.server.snapshot.load import load
from kvstore.server.storage.backend.contract import AUTH
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.harness.cluster import Cluster
from tests.harness.etcd_programs import etcd_binary
from tests.harness.fixtures import seeds
from tests.server.auth.stores import READ, READWRITE, WRITE

SEEDS: Final = seeds(0, 3)
STEPS: Final = 300
TIMEOUT_S: Final = 60.0
USERS: Final = ("root", "root", "ann", "bob", "")
ROLES: Final = ("root", "reader", "writer", "")
INTERVALS: Final = ((b"a", b""), (b"b", b"d"), (b"c", b"\0"), (b"d", b"e"))
PASSWORD: Final = "secret"
NEEDS_LOGIN: Final = ("etcdserver: invalid auth token", "etcdserver: user name is empty")
"""The second also refuses an empty name. Then it comes again."""


def draw(choose: random.Random) -> tuple[str, dict[str, Any]]:
    """Return an RPC of the Auth service and the fields of its request."""
    user, role = choose.choice(USERS), choose.choice(ROLES)
    key, end = choose.choice(INTERVALS)
    kind = choose.choice((READ, WRITE, READWRITE))
    permission = Permission(permType=kind, key=key, range_end=end)
    options = UserAddOptions(no_password=user == "bob")
    steps: list[tuple[int, str, dict[str, Any]]] = [
        (4, "AuthEnable", {}),
        (1, "AuthDisable", {}),
        (4, "UserAdd", {"name": user, "password": PASSWORD, "options": options}),
        (1, "UserDelete", {"name": user}),
        (1, "UserChangePassword", {"name": user, "password": PASSWORD}),
        (8, "UserGrantRole", {"user": user, "role": role}),
        (2, "UserRevokeRole", {"name": user, "role": role}),
        (4, "RoleAdd", {"name": role}),
        (1, "RoleDelete", {"role": role}),
        (8, "RoleGrantPermission", {"name": role, "perm": permission}),
        (4, "RoleRevokePermission", {"role": role, "key": key, "range_end": end}),
    ]
    _, name, fields = choose.choices(steps, [weight for weight, _, _ in steps])[0]
    return name, fields


class Etcd:
    """Real etcd, asked as root while authentication is on."""

    def __init__(self, rpcs: Rpcs) -> None:
        self._rpcs = rpcs
        self._metadata: tuple[tuple[str, str], ...] = ()

    def call(self, name: str, request: Any) -> Any:
        """Return the response. Raises grpc.RpcError."""
        try:
            return self._rpcs[name](request, timeout=TIMEOUT_S, metadata=self._metadata)
        except grpc.RpcError as error:
            if error.details() not in NEEDS_LOGIN:
                raise
        self._log_in()
        return self._rpcs[name](request, timeout=TIMEOUT_S, metadata=self._metadata)

    def _log_in(self) -> None:
        login = rpc_pb2.AuthenticateRequest(name="root", password=PASSWORD)
        try:
            token = self._rpcs["Auth/Authenticate"](login, timeout=TIMEOUT_S).token
        except grpc.RpcError as error:
            assert error.details() == "etcdserver: authentication is not enabled"
            self._metadata = ()  # etcd 3.5.1 refuses old tokens even then
        else:
            self._metadata = (("token", token),)

    def records(self, path: Path) -> dict[bytes, bytes]:
        """Return its users and roles as a restored snapshot has them."""
        pieces = self.call("Maintenance/Snapshot", rpc_pb2.SnapshotRequest())
        path.write_bytes(b"".join(piece.blob for piece in pieces))
        backend = MemoryBackend()
        with open_snapshot(str(path)) as database:
            load(database, backend)
        return dict(backend.scan(AUTH, b"", None))


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Etcd]:
    flags = [f"--bcrypt-cost={MIN_COST}"]
    cluster = Cluster(1, tmp_path, (etcd_binary("etcd"),), flags, token="auth")
    cluster.start()
    try:
        yield Etcd(Rpcs(cluster.channel(0)))
    finally:
        cluster.close()


def outcome(call: Callable[..., object], *arguments: object) -> tuple[str, str]:
    """Return code and text of the call's error, OK without one."""
    try:
        call(*arguments)
    except EtcdError as error:
        return error.code.name, error.message
    except grpc.RpcError as error:
        return error.code().name, error.details()
    return Code.OK.name, ""


METHODS: Final[dict[str, Callable[[AuthStore, Any], None]]] = {
    "AuthEnable": lambda store, _: store.auth_enable(),
    "AuthDisable": lambda store, _: store.auth_disable(),
    "UserAdd": AuthStore.user_add,
    "UserDelete": AuthStore.user_delete,
    "UserChangePassword": AuthStore.user_change_password,
    "UserGrantRole": AuthStore.user_grant_role,
    "UserRevokeRole": AuthStore.user_revoke_role,
    "RoleAdd": AuthStore.role_add,
    "RoleDelete": AuthStore.role_delete,
    "RoleGrantPermission": AuthStore.role_grant_permission,
    "RoleRevokePermission": AuthStore.role_revoke_permission,
}


def without_hash(stored: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Take out the hashes, which have random salts, after checking them."""
    plain = dict(stored)
    for key, value in stored.items():
        if key.startswith(records.USERS):
            user = records.decode_user(value)
            assert records.encode_user(user) == value, "the encoding differs from etcd's"
            assert is_correct(PASSWORD, user.password) is not user.no_password
            plain[key] = records.encode_user(replace(user, password=b""))
    return plain


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
def test_users_and_roles_change_as_in_etcd(etcd: Etcd, tmp_path: Path, seed: int) -> None:
    """AUT-01, AUT-02, AUT-04, AUT-05, AUT-07, AUT-08, AUT-09, AUT-21: errors, revision, records."""
    choose = random.Random(seed)
    backend = MemoryBackend()
    store = AuthStore(backend)
    for step in range(STEPS):
        name, fields = draw(choose)
        request: Any = find_rpc(f"Auth/{name}").request(**fields)
        hidden = "password" in fields
        entry = without_password(request, MIN_COST) if hidden else request
        expected = outcome(etcd.call, f"Auth/{name}", request)
        assert outcome(METHODS[name], store, entry) == expected, f"step {step}: {request}"
        status = etcd.call("Auth/AuthStatus", rpc_pb2.AuthStatusRequest())
        assert (store.enabled, store.revision) == (status.enabled, status.authRevision)
    theirs = without_hash(etcd.records(tmp_path / "snapshot"))
    ours = without_hash(dict(backend.scan(AUTH, b"", None)))
    assert ours == {key: theirs[key] for key in ours}
    assert theirs.keys() - ours.keys() <= {records.ENABLED_KEY, records.REVISION_KEY}
