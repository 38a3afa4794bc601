"""What real clients see when the user of their watch loses the permission or the password."""

import os
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore.client import AuthenticationFailed, Client, PermissionDenied
from kvstore.client.watch import checked
from kvstore.server.services.watch_rights import PASSWORD_CHANGED
from tests.clients.install import NODE_MODULES
from tests.e2e.users import Users
from tests.harness.cluster import Cluster
from tests.harness.etcdctl import EtcdctlStream
from tests.harness.processes import PATIENCE_S
from tests.server.auth.matrix_world import FAST_LOGIN


class Admin(Users):
    def __init__(self, cluster):
        super().__init__(cluster)
        self.endpoint = cluster.endpoints[0]
        self.enable("secret")
        self.call("Auth/RoleAdd", name="app")
        self.call("Auth/UserAdd", name="app", password="old")
        self.call("Auth/UserGrantRole", user="app", role="app")

    def put(self, value, key=b"a"):
        return self.call("KV/Put", key=key, value=value).header.revision

    def set_password(self, password):
        self.call("Auth/UserChangePassword", name="app", password=password)

    def revoke(self, key=b"a"):
        self.call("Auth/RoleRevokePermission", role="app", key=key)


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Cluster(1, tmp_path_factory.mktemp("revoked"), flags=[FAST_LOGIN]) as cluster:
        cluster.start()
        yield Admin(cluster)


@pytest.fixture
def admin(shared):
    """Root's client. The user app has the password "old", and may read the keys a and b."""
    shared.set_password("old")
    for key in (b"a", b"b"):
        shared.call("Auth/RoleGrantPermission", name="app", perm={"key": key})
    return shared


@contextmanager
def etcdctl_watch(admin):
    words = ["--user=app:old", "watch", "a", f"--rev={admin.put(b'first')}"]
    with EtcdctlStream(words, [admin.endpoint]) as watch:
        assert watch.read(3) == ["PUT", "a", "first"]
        yield watch


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (Admin.revoke, "permission denied"),
        (lambda a: a.set_password("new"), "authentication failed"),
    ],
    ids=["permission", "password"],
)
def test_etcdctl_says_why_its_watch_ends(admin, change, reason):
    """WCH-52."""
    with etcdctl_watch(admin) as watch:
        change(admin)
        admin.put(b"secret")
        assert watch.process.wait(PATIENCE_S)
        lines = watch.read_rest()
    assert any(line.startswith("watch was canceled") and reason in line for line in lines), lines
    assert "secret" not in lines


def test_etcdctl_resumes_if_its_password_is_still_right(admin):
    with etcdctl_watch(admin) as watch:
        admin.set_password("old")
        admin.put(b"second")
        assert watch.read(3) == ["PUT", "a", "second"]


@pytest.mark.parametrize(
    ("change", "error"),
    [(Admin.revoke, PermissionDenied), (lambda a: a.set_password("new"), AuthenticationFailed)],
    ids=["permission", "password"],
)
def test_our_client_resumes_while_it_may_and_then_raises_the_reason(admin, change, error):
    with Client(admin.endpoint, user="app", password="old") as client:
        responses = client.watch("a", start_revision=admin.put(b"first"))
        events = (event for response in responses for event in checked(response).events)
        assert next(events).kv.value == b"first"
        admin.set_password("old")
        admin.put(b"second")
        assert next(events).kv.value == b"second"
        change(admin)
        admin.put(b"secret")
        with pytest.raises(error):
            next(events)


@contextmanager
def node_watches(admin, *keys):
    """Yield a function that returns the next lines of a Node program that watches the keys."""
    command = ["node", Path(__file__).with_name("revoked.js"), admin.endpoint, "old", *keys]
    environment = os.environ | {"NODE_PATH": str(NODE_MODULES)}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as node:

        def read(count):
            return [node.stdout.readline().strip() for _ in range(count)]

        try:
            assert read(len(keys)) == [f"{key} connected" for key in keys]
            yield read
        finally:
            node.kill()


@pytest.mark.skipif(not NODE_MODULES.exists(), reason="see tests/clients/install.py")
class TestNode:
    def test_only_the_watcher_that_loses_its_permission_fails(self, admin):
        with node_watches(admin, "a", "b") as read:
            admin.revoke()
            admin.put(b"secret")
            admin.put(b"allowed", b"b")
            assert read(2) == ["a EtcdPermissionDeniedError", "b allowed"]

    @pytest.mark.parametrize("keys", ["a", "ab"])
    def test_each_watcher_fails_after_a_new_password(self, admin, keys):
        with node_watches(admin, *keys) as read:
            admin.set_password("new")
            admin.put(b"secret")
            assert read(len(keys)) == [f"{key} EtcdInvalidAuthTokenError" for key in keys]


def read_until(link, wanted):
    received = b""
    while wanted not in received:
        received += (part := link.recv(4096))
        assert part, received
    return received


@pytest.mark.parametrize("is_websocket", [False, True])
def test_a_json_watch_ends_with_the_reason_after_a_new_password(admin, is_websocket):
    token = admin.call("Auth/Authenticate", name="app", password="old").token
    body = b'{"create_request": {"key": "YQ=="}}'
    head = f"POST /v3/watch HTTP/1.1\r\nAuthorization: {token}\r\nContent-Length: {len(body)}"
    host, port = admin.endpoint.split(":")
    if is_websocket:
        head = (
            "GET /v3/watch HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: c2l4dGVlbiBsZXR0ZXJzIQ==\r\n"
            f"Sec-WebSocket-Protocol: Bearer, {token}"
        )
        body = bytes([0x81, 0x80 | len(body), 0, 0, 0, 0]) + body
    with socket.create_connection((host, int(port)), PATIENCE_S) as link:
        link.sendall(f"{head}\r\nHost: {host}\r\n\r\n".encode())
        if is_websocket:
            read_until(link, b"\r\n\r\n")
        link.sendall(body)
        assert b"canceled" not in read_until(link, b"created")
        admin.set_password("new")
        admin.put(b"secret")
        assert b"events" not in read_until(link, PASSWORD_CHANGED.message.encode())
