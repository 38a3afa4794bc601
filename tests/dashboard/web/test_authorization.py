"""Only the holder of the printed address gets in, and changes need --write."""

import json
import socket
import subprocess
import sys

import pytest

from kvstore.cluster.processes.launch import free_ports
from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster, User
from tests.dashboard.monitor.shell import WAIT_S, environment
from tests.dashboard.web.dashboards import dashboard_of

WRITES = {
    "put": {"key": "kept", "value": "changed", "expected": 2},
    "delete": {"key": "kept", "expected": 2},
    "delete-prefix": {"prefix": "k", "counted_at": 99},
    "revoke": {"id": "1"},
}
READS = ("session", "cluster", "children", "search", "key", "versions", "deleted", "leases")


@pytest.fixture(scope="module")
def read_only(tmp_path_factory):
    directory = tmp_path_factory.mktemp("guard")
    users = {"app": User("hunter2", read="k", write="k")}
    with Cluster(1, directory / "cluster", tls=True, users=users) as cluster:
        cluster.start()
        client = cluster.client(timeout_s=WAIT_S)
        client.put("kept", "value")
        flags = (f"--cacert={cluster.tls.cacert}", "--user=app:hunter2", "--dial-timeout=20s")
        with dashboard_of(cluster, directory, *flags) as dashboard:
            yield dashboard
        assert client.value("kept") == "value"


@pytest.mark.parametrize("name", [*READS, *WRITES, "events", "diff", "count", "fault", "unknown"])
def test_every_call_demands_the_token(read_only, name):
    token = read_only.token
    for login in ({}, {"Authorization": "Bearer \xe9"}, {"Authorization": f"Bearer {token[:-1]}"}):
        status, _, body = read_only.request("POST", f"/api/{name}?token={token}", "{}", **login)
        assert (status, list(json.loads(body))) == (401, ["error"])


def test_the_page_demands_the_token_and_forbids_foreign_content(read_only):
    for path in ("/", "/?token=", "/?token=%ff"):
        status, _, body = read_only.request("GET", path)
        assert status == 401 and read_only.token.encode() not in body
    status, headers, _ = read_only.request("GET", f"/?token={read_only.token}")
    assert status == 200 and "Set-Cookie" not in headers
    assert "default-src 'none'" in headers["Content-Security-Policy"]
    assert headers["Referrer-Policy"] == "no-referrer"
    assert read_only.request("GET", "/static/../app.py")[0] == 404


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"Host": "localhost:9999", "Origin": "http://localhost:9999"}, 200),
        ({"Host": "[::1]:9999"}, 200),
        ({"Host": "evil.test"}, 403),
        ({"Host": "127.0.0.1.evil.test", "Origin": "http://127.0.0.1.evil.test"}, 403),
        ({"Origin": "http://evil.test"}, 403),
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "null"}, 403),
    ],
)
def test_host_and_origin_are_checked_and_a_tunnel_works(read_only, headers, status):
    login = {"Authorization": f"Bearer {read_only.token}"}
    assert read_only.request("POST", "/api/session", "{}", **login, **headers)[0] == status


def test_it_listens_on_one_loopback_address(read_only):
    with socket.socket() as other:
        assert other.connect_ex(("127.0.0.2", read_only.port)) != 0


def test_without_write_nothing_changes_and_nothing_offers_to(read_only, visit):
    for name, fields in WRITES.items():
        assert "--write" in read_only.call(name, 403, **fields)["error"]
    read_only.call("fault", 404, name="kill", member="leader")
    read_only.call("probe", 404, on=True)
    page = visit(read_only, "keys?prefix=k&key=kept")
    page.get_by_label("Value").get_by_text("value").wait_for()
    page.get_by_text("read-only").wait_for()
    for label in ("Edit", "Delete", "New key", "Restore", "Break it"):
        assert page.get_by_text(label, exact=True).count() == 0


def test_a_restricted_user_sees_its_prefix_and_never_its_password(read_only):
    assert "prefix" in read_only.call("children", 403)["error"]
    assert [row["key"] for row in read_only.call("children", prefix="k")["rows"]] == ["kept"]
    answers = [read_only.call(name, key="kept", prefix="k") for name in READS]
    assert "ETCDCTL_USER=app" in answers[0]["exports"]
    assert "hunter2" not in json.dumps(answers)


def test_a_user_who_may_not_list_leases_finds_one_by_its_id(tmp_path):
    users = {"app": User("hunter2", read="k", write="k")}
    with Cluster(1, tmp_path / "cluster", users=users) as cluster:
        cluster.start()
        client = cluster.client(timeout_s=WAIT_S)
        for id_, key in ((0xA1, "kept"), (0xB2, "other")):
            client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=id_, TTL=3600))
            client.put(key, "", lease=id_)
        with dashboard_of(cluster, tmp_path, "--user=app:hunter2", "--dial-timeout=20s") as ui:
            for text in ("", "a", "no id"):
                assert "whole id" in ui.call("leases", 403, text=text)["error"]
            assert [lease["keys"] for lease in ui.call("leases", text="a1")["leases"]] == [["kept"]]
            assert [lease["keys"] for lease in ui.call("leases", text="b2")["leases"]] == [[]]
        with dashboard_of(cluster, tmp_path, "--dial-timeout=20s") as ui:
            assert ui.call("cluster")["problems"][0]["command"] == "kvstore ui --user root"


@pytest.mark.parametrize(
    ("body", "text"),
    [
        (b"{", "JSON"),
        (b"\xff", "JSON"),
        (b"[]", "object"),
        (b"{}", "key cannot be empty"),
        (b'{"key": 1}', "key must be a string"),
        (b'{"key": "\\ud800"}', "surrogate"),
        (b'{"key": "k", "revision": -1}', "revision must be"),
        (b'{"key": "k", "revision": 99999999999999999999}', "revision must be"),
        (b'{"key": "k", "revision": 999}', "no revision 999"),
    ],
)
def test_a_malformed_request_is_named(read_only, body, text):
    login = {"Authorization": f"Bearer {read_only.token}"}
    status, _, response = read_only.request("POST", "/api/key", body, **login)
    assert status == 400 and text in json.loads(response)["error"]


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--port=70000"], "--port must be"),
        (["--port={taken}"], "in use"),
        (["--endpoints=a:b"], "the port 'b'"),
        (["--cacert=nowhere"], "nowhere"),
        (["--data-dir=."], "needs --write"),
        (["--data-dir=.", "--write"], "no kvstore local runs there"),
    ],
)
def test_bad_flags_are_named(tmp_path, flags, text):
    command = [sys.executable, "-m", "kvstore", "ui", f"--endpoints=:{free_ports(1)[0]}"]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        command += [flag.format(taken=taken.getsockname()[1]) for flag in flags]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment(), capture_output=True, timeout=WAIT_S
        )
    assert done.returncode in (1, 2) and done.stdout == b""
    assert text.encode() in done.stderr and b"Traceback" not in done.stderr
