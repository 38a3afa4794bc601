"""``kvstore monitor`` against real members."""

import base64
import contextlib
import os
import queue
import re
import signal
import subprocess
import sys
from collections import Counter

import grpc
import pytest

from kvstore.api.errors import Code
from kvstore.client import ClientError, Rpcs
from kvstore.cluster.processes.launch import wait_until
from kvstore.dashboard.calls.source import RPC
from kvstore.pb import monitor_pb2, rpc_pb2
from kvstore.server.services.metrics import CODE_NAMES
from kvstore.server.services.monitor import BUFFER_BYTES, MAX_MONITORS
from kvstore.testing import Cluster
from tests.dashboard.calls.running import command, monitor, run
from tests.dashboard.monitor.shell import HOSTILE, WAIT_S, environment
from tests.harness import secure
from tests.harness.endings import ENDINGS, Visitor
from tests.harness.etcd_programs import etcd_binary
from tests.harness.http_client import LineStream, ask
from tests.harness.prometheus import scrape

pytestmark = pytest.mark.medium
FAST_LOGIN = ["--bcrypt-cost=4"]
WEBSOCKET = (
    b"GET /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
WEBSOCKET_PUT = b'\x81\x8f\0\0\0\0{"key": "YQ=="}'


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with Cluster(1, tmp_path_factory.mktemp("single"), links=False, flags=FAST_LOGIN) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def etcd(single):
    with single.client(timeout_s=WAIT_S) as client:
        client.delete("", prefix=True)
        yield client


def said(running):
    calls = running.records("call")
    return [
        f"{c['method']} {c['request']} → {c['outcome']}" for c in calls if c["method"] != "Check"
    ]


@contextlib.contextmanager
def raw_monitor(channel, *, values=False, token=""):
    """Yield a function that fetches one response, as the member has sent it."""
    requests = queue.SimpleQueue()
    metadata = [("token", token)] if token else []
    responses = Rpcs(channel)[RPC](iter(requests.get, None), metadata=metadata, timeout=WAIT_S)

    def fetch():
        requests.put(monitor_pb2.MonitorRequest(values=values, watches=True))
        return next(responses)

    try:
        fetch()
        yield fetch
    finally:
        requests.put(None)
        with contextlib.suppress(grpc.RpcError):
            list(responses)


def test_calls_are_described_with_their_keys_and_outcomes(single, etcd):
    compare = {"key": b"a", "target": "VALUE", "value": b"secret"}
    inner = {
        "compare": [{"key": b"b", "target": "CREATE"}],
        "success": [{"request_range": {"key": b"a"}}],
    }
    txn = rpc_pb2.TxnRequest(
        compare=[compare],
        success=[{"request_txn": inner}],
        failure=[{"request_delete_range": {"key": b"a"}}],
    )
    with monitor(single.endpoints) as hidden, monitor(single.endpoints, "--values") as shown:
        at = etcd.put("a", "secret").header.revision
        etcd.get("a")
        etcd.get("", prefix=True, limit=1, keys_only=True)
        etcd.call("KV/Txn", txn)
        etcd.call("KV/Put", rpc_pb2.PutRequest(key=b"a", value=bytes(1 << 20)))
        etcd.call("KV/Txn", txn)
        with pytest.raises(ClientError):
            etcd.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=255))
        totals, _ = hidden.stop(), shown.stop()
        branches = 'then (if create("b") = 0 then get "a") else delete "a"'
        on_keys = [
            each
            for each in said(hidden)
            if '"health"' not in each and each[:3] in "Put Ran Txn Lea"
        ]
        assert on_keys == [
            f'Put "a" → OK: revision {at}',
            'Range "a" → OK: 1 key',
            "Range all keys limit=1 keys_only → OK: 1 key",
            f'Txn if value("a") = … {branches} → OK: then, then, 1 key',
            f'Put "a" → OK: revision {at + 1}',
            f'Txn if value("a") = … {branches} → OK: else, 1 key deleted, revision {at + 2}',
            "LeaseRevoke lease ff → NOT_FOUND: etcdserver: requested lease not found",
        ]
        assert "secret" not in hidden.output
        assert f'Put "a" = "secret" → OK: revision {at}' in said(shown)
        assert f'Range "a" → OK: "a" = "secret" (revision {at})' in said(shown)
        assert f'Put "a" → OK: revision {at + 1}' in said(shown)
        assert {call["pid"] for call in hidden.records("call") if call["keys"] == ["a"]} == {
            os.getpid()
        }
    rows = {(row["method"], row["keys"]): row for row in totals["rows"]}
    assert (rows["Put", "a"]["calls"], rows["Put", "a"]["distinct_keys"]) == (2, 1)
    assert 1 << 20 < rows["Put", "a"]["bytes"] < (1 << 20) + 200
    assert rows["Txn (else)", "a"]["calls"] == rows["LeaseRevoke", ""]["errors"] == 1
    assert totals["complete"]


def test_every_call_that_the_member_counts_is_listed_however_it_ends(tmp_path):
    """The endings cover gRPC, JSON and websockets, refusals, timeouts and clients that leave."""
    polled = {"Status", "MemberList", "Monitor", "Check", "HashKV", "Range"}

    def handled():
        samples = scrape(member.endpoint).samples
        counts = Counter()
        for (name, labels), value in samples.items():
            if name == "grpc_server_handled_total":
                labels = dict(labels)
                counts[labels["grpc_method"], CODE_NAMES.index(labels["grpc_code"])] += value
        return counts

    def is_complete():
        calls = (c for c in running.records("call") if c["phase"] in ("unary", "closed"))
        listed = Counter((c["method"], Code[c["code"]]) for c in calls)
        counted = handled() - before
        print(listed - counted, counted - listed)
        # The monitor's own polls are counted, but not listed.
        return not listed - counted and all(
            method in polled and not code for method, code in counted - listed
        )

    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        [member] = cluster.members
        with monitor(cluster.endpoints) as running:
            before = handled()
            with contextlib.closing(Visitor(member)) as visitor:
                for ending in ENDINGS.values():
                    ending(visitor)
            wait_until(is_complete, WAIT_S, "all calls are listed", poll_s=0.2)
            running.stop()
            assert len({call["method"] for call in running.records("call")}) > 10


def test_a_stream_appears_when_it_opens_and_ends_and_so_do_its_requests(single, etcd):
    port = int(single.endpoints[0].rpartition(":")[2])
    key = base64.b64encode(b"w").decode()
    with monitor(single.endpoints) as running:
        with LineStream(port, "/v3/watch", {"create_request": {"key": key, "prev_kv": True}}) as w:
            w.result()
        running.wait_for('"closed"')
        ask(port, "/v3/lease/keepalive", {"ID": 255})
        for _ in range(2):  # the second request with the same headers takes a shortcut
            ask(port, "/v3/kv/range", {"key": key})
        running.stop()
        assert said(running) == [
            "Watch opens → OK",
            'Watch create "w" prev_kv → OK',
            "Watch ends → CANCELLED: context canceled",
            "LeaseKeepAlive opens → OK",
            "LeaseKeepAlive lease ff → OK: the lease has ended",
            "LeaseKeepAlive ends → OK",
            *['Range "w" → OK: 0 keys'] * 2,
        ]
        assert not any(call["failed"] for call in running.records("call"))


def test_a_watch_that_cannot_start_has_failed(single, etcd):
    port = int(single.endpoints[0].rpartition(":")[2])
    etcd.put("a", "")
    oldest = etcd.put("a", "").header.revision
    etcd.compact(oldest)
    watches = [
        {"key": "YQ==", "start_revision": oldest, "watch_id": 1},
        {"key": "YQ==", "watch_id": 1},
        {"key": "eg==", "range_end": "YQ=="},
        {"key": "YQ==", "start_revision": oldest - 1},
    ]
    with monitor(single.endpoints, "--failed") as running:
        with LineStream(port, "/v3/watch", *({"create_request": each} for each in watches)):
            running.wait_for("compacted")
        running.stop()
        codes = [call["code"] for call in running.records("call")]
    assert codes == ["ALREADY_EXISTS", "INVALID_ARGUMENT", "OUT_OF_RANGE"]


def test_no_value_is_shown_as_empty_unless_it_is(single, etcd):
    with monitor(single.endpoints, "a") as hidden, monitor(single.endpoints, "--values") as shown:
        etcd.call("KV/Put", rpc_pb2.PutRequest(key=b"a"))
        etcd.call("KV/Put", rpc_pb2.PutRequest(key=b"a", ignore_value=True))
        etcd.get("a", keys_only=True)
        hidden.stop(), shown.stop()
        assert [sum('= ""' in line for line in said(each)) for each in (hidden, shown)] == [0, 1]


@pytest.mark.parametrize(
    ("flags", "selected"),
    [
        (["b/"], ["Put b/1", "Range a"]),
        (["--method=put,deleterange"], ["Put a", "Put b/1"]),
        (["--failed"], ["Range c"]),
        (["--client=nobody"], []),
        ([f"--client=[{os.getpid()}]", "--method=Put", "a"], ["Put a"]),
        (["--slower-than=1h"], []),
        (["--slower-than=1us", "--method=Range"], ["Range a", "Range c"]),
    ],
    ids=lambda each: re.sub(r"\[\d+\]", "pid", " ".join(each)),
)
def test_filters_select_the_lines_and_the_totals(single, etcd, flags, selected):
    with monitor(single.endpoints, *flags) as running:
        etcd.put("a", "")
        etcd.put("b/1", "")
        etcd.get("a", range_end="z")
        with pytest.raises(ClientError):
            etcd.get("c", revision=10**9)
        assert running.stop()["calls"] == len(selected)
        assert [f"{c['method']} {c['keys'][0]}" for c in running.records("call")] == selected


def test_keys_values_and_names_stay_text(single, etcd):
    with monitor(single.endpoints, "--values", out="simple") as running:
        watches = [etcd.watch(key) for key in HOSTILE]
        for key in HOSTILE:
            etcd.put(key, key)
        etcd.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="two\nlines\x1b[31m"))
        for watch in watches:
            next(iter(watch))
        running.stop()
        lines, _, totals = running.output.partition("\n\n")
    assert all(re.match(r"\d\d:\d\d:\d\d\.\d{3} m0 ", line) for line in lines.split("\n"))
    assert lines.count(" Put ") == len(HOSTILE)
    assert "WATCHES" in totals
    assert (lines + totals).replace("\n", "").isprintable()


def test_a_watch_whose_client_does_not_read_is_behind(single, etcd):
    port = int(single.endpoints[0].rpartition(":")[2])
    stalled = {"create_request": {"key": base64.b64encode(b"big").decode()}}
    with LineStream(port, "/v3/watch", stalled) as stream, etcd.mirror("jobs/"):
        stream.result()
        for _ in range(60):
            etcd.put("big", bytes(1 << 20))
        with monitor(single.endpoints, "--summary") as running:
            [row] = running.stop()["watches"]
        with monitor(single.endpoints, "--summary", "jobs/") as running:
            [current] = running.stop()["watches"]
    assert (row["watches"], row["streams"]) == (2, 2)
    assert 10 < row["behind"] <= 60
    assert row["sent_bytes"] > 1 << 20
    assert current["streams"] == 1
    assert current["sent_bytes"] < 1 << 20
    assert (current["watches"], current["behind"], current["keys"]) == (1, 0, "prefix jobs/ (1)")


def test_the_monitor_follows_members_through_kills_pauses_and_changes(tmp_path):
    with Cluster(3, tmp_path, links=False) as cluster:
        cluster.start()
        with monitor(cluster.endpoints[:1], "--method=Put") as running:
            cluster.kill(0)
            running.wait_for("m0 is missing")
            cluster.wait_ready(1, 2)
            cluster.client(1, timeout_s=WAIT_S).put("during", "")
            cluster.start(0)
            running.wait_for("m0 is monitored now")
            with cluster.paused(2):
                running.wait_for("m2 is missing")
            running.wait_for("m2 is monitored now")
            added = cluster.add_member(learner=True)
            running.wait_for("has joined the cluster")
            running.wait_for("m3 is monitored now")
            cluster.remove_member(added)
            running.wait_for("m3 has left")
            cluster.wait_ready()
            clients = [cluster.client(number, timeout_s=WAIT_S) for number in range(3)]
            for number in range(150):
                clients[number % 3].put(str(number), "")
            totals = running.stop()
            calls = [(call["member"], *call["keys"]) for call in running.records("call")]
    assert calls[0] == ("m1", "during")
    assert sorted(calls[1:]) == sorted((f"m{n % 3}", str(n)) for n in range(150))
    assert not totals["complete"]
    assert {"m0", "m3"} <= set(totals["missing"])


def test_a_stopped_monitor_loses_calls_and_says_how_many(single, etcd):
    key = "k" * 100_000
    total = 3 * BUFFER_BYTES // len(key)
    with monitor(single.endpoints, "--summary", "--method=Range", "--keepalive-time=0") as running:
        for _ in range(20):
            etcd.get(key)
        running.process.send_signal(signal.SIGSTOP)
        for _ in range(total - 20):
            etcd.get(key)
        running.process.send_signal(signal.SIGCONT)
        running.wait_for("because this monitor was too slow")
        totals = running.stop()
    assert totals["calls"] + totals["lost"] == total
    assert total // 2 < totals["lost"] < total
    assert not totals["complete"]


def test_a_member_has_a_limited_number_of_monitors(single):
    with contextlib.ExitStack() as stack:
        for _ in range(MAX_MONITORS):
            stack.enter_context(raw_monitor(single.channel(0)))
        refused = run(single.endpoints, "--for=0.1")
    assert refused.returncode == 1
    assert "16 monitors already" in refused.stderr
    assert run(single.endpoints, "--for=0.1").returncode == 0


def test_a_closed_pipe_ends_the_monitor_quietly(single, etcd):
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command(single.endpoints), env=environment(), **pipes) as process:
        assert process.stderr.readline().startswith(b"Monitoring")
        process.stdout.close()
        etcd.put("a", "")
        assert (process.wait(WAIT_S), process.stderr.read()) == (0, b"")


def test_a_second_signal_ends_a_monitor_whose_reader_takes_nothing(single, etcd):
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    words = command(single.endpoints, "-w", "json")
    with subprocess.Popen(words, env=environment(), **pipes) as process:
        assert process.stderr.readline().startswith(b"Monitoring")
        etcd.get("k" * 1_000_000)
        assert process.stdout.read(1) == b"{"

        def has_ended():
            process.send_signal(signal.SIGINT)
            return process.poll() is not None

        wait_until(has_ended, WAIT_S, "the monitor has ended", poll_s=0.2)
        assert process.returncode in (130, -signal.SIGINT)
        assert b"Traceback" not in process.stderr.read()


def test_clients_behind_the_fault_proxy_are_named_and_no_fault_hits_the_monitor(tmp_path):
    script = tmp_path / "shop.py"
    script.write_text(
        "import http.client, socket, sys\nfrom kvstore.client import Client\n"
        "web, etcd = http.client.HTTPConnection(sys.argv[1]), Client(sys.argv[1])\n"
        "web.request('POST', '/v3/kv/put', '{\"key\": \"YQ==\"}')\n"
        "raw = socket.create_connection((web.host, web.port))\n"
        f"raw.sendall({WEBSOCKET!r}); raw.recv(999); raw.sendall({WEBSOCKET_PUT!r})\n"
        "etcd.put('a', '')\nsys.stdin.read()\n"
    )
    with Cluster(1, tmp_path / "cluster", links=False, call_faults=True) as cluster:
        cluster.start()
        fault = cluster.fail("no-leader", method="Range")
        with monitor(cluster.endpoints, "a") as running:
            words = [sys.executable, "-u", script, cluster.endpoints[0], "--password=secret"]
            with subprocess.Popen(words, stdin=subprocess.PIPE) as shop:
                running.wait_for('"Put"', 3)
            running.stop()
            calls = running.records("call")
            assert not fault.hits
    assert [(call["process"], call["pid"]) for call in calls] == [("shop.py", shop.pid)] * 3


@pytest.mark.parametrize("values", [False, True])
def test_passwords_and_tokens_never_leave_the_member_and_values_only_on_request(tmp_path, values):
    users = {"root": "root-secret"}
    with Cluster(1, tmp_path, links=False, users=users, flags=FAST_LOGIN) as cluster:
        cluster.start()
        rpcs = Rpcs(cluster.channel(0))
        login = rpc_pb2.AuthenticateRequest(name="root", password="root-secret")
        token = rpcs["Auth/Authenticate"](login).token
        port = int(cluster.endpoints[0].rpartition(":")[2])
        with raw_monitor(cluster.channel(0), values=values, token=token) as fetch:

            def post(path, **body):
                response = ask(port, f"/v3/{path}", body, authorization=token)
                assert response.status == 200, response
                return response.json

            value = base64.b64encode(b"the-value").decode()
            second = post("auth/authenticate", name="root", password="root-secret")["token"]
            post("auth/user/add", name="ann", password="ann-secret")
            post("auth/user/changepw", name="ann", hashedPassword="secret00")
            post("kv/put", key="YQ==", value=value)
            post("kv/put", key="YQ==", value=value, prev_kv=True)
            post("kv/txn", compare=[{"key": "YQ==", "target": "VALUE", "value": value}])
            post("kv/range", key="YQ==")
            post("election/campaign", name="ZQ==", value=value)
            response = fetch()
    assert len(response.calls.path) == 8
    assert list(response.calls.user) == ["root"] * 8
    sent = response.SerializeToString()
    assert not any(each.encode() in sent for each in ("secret", token, second))
    assert sent.count(b"the-value") == (6 if values else 0)


@pytest.mark.parametrize("change", ["revoke", "password", "enable"])
def test_a_monitor_that_is_no_longer_root_gets_no_further_call(tmp_path, change):
    users = None if change == "enable" else {"ann": "ann"}
    with Cluster(1, tmp_path, links=False, users=users, flags=FAST_LOGIN) as cluster:
        cluster.start()
        root = cluster.client(timeout_s=WAIT_S)

        def call(name, /, **fields):
            return root.call(f"Auth/{name}", getattr(rpc_pb2, f"Auth{name}Request")(**fields))

        flags = []
        if users:
            call("UserGrantRole", user="ann", role="root")
            flags = ["--user=ann:ann"]
        with monitor(cluster.endpoints, *flags) as running:
            if change == "revoke":
                call("UserRevokeRole", name="ann", role="root")
            elif change == "password":
                call("UserChangePassword", name="ann", password="new")
            else:
                call("UserAdd", name="root", password="root")
                call("RoleAdd", name="root")
                call("UserGrantRole", user="root", role="root")
                root.call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
            cluster.client(user="root", password="root", timeout_s=WAIT_S).put("private", "")
            assert running.process.wait(WAIT_S) == 1
            assert "private" not in running.output
            reason = "authentication failed" if change == "password" else "role root"
            assert reason in running.errors


def test_with_tls_and_users_only_root_monitors_and_clients_have_their_names(tmp_path):
    with Cluster(
        3, tmp_path, links=False, tls=True, users={"ann": "a"}, flags=FAST_LOGIN
    ) as cluster:
        cluster.start()
        url, trust = cluster.client_urls[0], f"--cacert={cluster.tls.cacert}"
        for login in ([], ["--user=ann:a"]):
            refused = run(url, trust, "--for=0.1", *login)
            assert (refused.returncode, refused.stdout) == (1, "")
            assert "only a user with the role root may monitor" in refused.stderr
        with monitor(url, trust, "--user=root:root", "k") as running:
            with cluster.client(2, user="ann", password="a", timeout_s=WAIT_S) as ann:
                ann.put("k", "")
                ann.get("k")
                with ann.mirror("k"):
                    totals = running.stop()
            assert {(c["member"], c["user"]) for c in running.records("call")} == {("m2", "ann")}
    assert totals["complete"]
    assert [each["client"][:4] for each in totals["watches"]] == ["ann@"]


def test_a_monitor_with_roots_certificate_goes_on_when_authentication_is_enabled(tmp_path):
    folder = secure.make(tmp_path / "certs")
    with secure.SecureCluster(1, tmp_path / "cluster", folder, *FAST_LOGIN) as cluster:
        cluster.start()
        with monitor(f"https://{cluster.endpoints[0]}", *folder.client_flags("root")) as running:
            cluster.add_users()
            running.wait_for("AuthEnable")
            assert running.stop()["complete"]


def test_a_jwt_names_its_user_and_one_from_before_a_new_password_cannot_monitor(tmp_path):
    (tmp_path / "key").write_bytes(bytes(range(64)))
    flags = [*FAST_LOGIN, f"--auth-token=jwt,priv-key={tmp_path / 'key'},sign-method=HS256"]
    with Cluster(1, tmp_path / "cluster", links=False, users={"ann": "a"}, flags=flags) as cluster:
        cluster.start()
        login = rpc_pb2.AuthenticateRequest(name="root", password="root")
        token = Rpcs(cluster.channel(0))["Auth/Authenticate"](login).token
        root = cluster.client(timeout_s=WAIT_S)
        with monitor(cluster.endpoints, "--user=root:root", "--method=Put") as running:
            # This outdates every JWT, but a monitor that runs goes on.
            root.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="new"))
            cluster.client(user="ann", password="a", timeout_s=WAIT_S).put("k", "")
            assert running.stop()["complete"]
            assert [call["user"] for call in running.records("call")] == ["ann"]
        change = rpc_pb2.AuthUserChangePasswordRequest(name="root", password="new")
        root.call("Auth/UserChangePassword", change)
        with (
            pytest.raises(grpc.RpcError, match="revision of auth store is old"),
            raw_monitor(cluster.channel(0), token=token),
        ):
            pass


def test_a_password_does_not_travel_in_plain_text_to_an_advertised_address(tmp_path):
    with Cluster(2, tmp_path, links=False, users={"ann": "a"}, flags=FAST_LOGIN) as cluster:
        cluster.start()
        partial = run(cluster.endpoints[0], "--user=root:root", "--for=0.1")
        advised = run(cluster.endpoints, "--user=root:root", "--for=0.1")
    assert "m1 is missing: the password would travel there without TLS" in partial.stderr
    assert "incomplete: m1 was missing" in partial.stdout
    assert advised.stderr == "Monitoring m0, m1 for 0.1 s.\n"


def test_etcd_lacks_the_monitor(tmp_path):
    with Cluster(1, tmp_path, program=[etcd_binary("etcd")], links=False) as cluster:
        cluster.start()
        done = run(cluster.endpoints)
    assert (done.returncode, done.stdout) == (1, "")
    assert "the server lacks this feature" in done.stderr
