"""``kvstore fault`` on a running ``kvstore local``."""

import os
import pty
import re
import signal
import socket
import stat
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from kvstore.cli.local.fault_socket import SOCKET_FILE
from kvstore.client import Client
from kvstore.cluster.credentials.certs import Folder
from kvstore.cluster.credentials.security import User, enable_auth
from kvstore.cluster.processes.launch import wait_until
from kvstore.nemesis.catalogue import METHODS
from kvstore.pb import rpc_pb2
from tests.cli.fault_command import HANG_S, connect, fault, serving
from tests.cli.local_process import ROOT, Local, local
from tests.harness.ports import free_base_port

LEADS = r"^(infra\d) \(pid (\d+)\) leads now\.$"


@pytest.fixture(autouse=True)
def _own_directory_and_no_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ETCDCTL_USER", raising=False)


def named() -> str:
    """Return the line with which a fault names the default cluster."""
    return f"Cluster: {Path('.kvstore/local').absolute()}\n"


def first_leader(cluster: Local) -> tuple[str, int]:
    name, pid = re.search(r"^(infra\d) .* (\d+) +leader$", cluster.printed, re.MULTILINE).groups()
    return name, int(pid)


def port_of(cluster: Local, name: str) -> int:
    return cluster.port + 10 * (int(name[-1]) - 1)


def save_snapshot(client: Client, path: Path) -> None:
    path.write_bytes(b"".join(part.blob for part in client.snapshot()))


@pytest.mark.parametrize("name", METHODS)
def test_the_help_of_each_fault_is_its_docstring(name: str) -> None:
    shown = "".join(fault(name, "--help").split())
    assert "".join(METHODS[name].__doc__.partition("\n")[0].split()) in shown
    assert "FromPython" not in shown
    assert "Raises" not in shown
    assert f"\n  {name} " in fault("list")


def test_the_help_of_an_option_is_its_whole_entry_in_the_docstring() -> None:
    shown = " ".join(fault("lose-answer", "--help").split())
    assert "or hang (do not answer). Default: timeout." in shown


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        ("explode", "invalid choice: 'explode'"),
        ("kill", "required: MEMBER"),
        ("pause leader --for 10min", "'10min' is not a duration such as 30, 500ms"),
        ("pause leader --for=-1s", "'-1s' is not a duration"),
        ("pause leader --for 0s", "is not greater than 0"),
        ("slow leader soon", "'soon' is not a duration"),
        ("restart leader --for 1s", "unrecognized arguments: --for"),
        ("expire-lease xyz", "'xyz' is not a lease id in hex"),
        ("rollback missing.db", "there is no file missing.db"),
    ],
)
def test_bad_arguments_are_named(words: str, complaint: str) -> None:
    assert complaint in fault(*words.split(), code=2)


def test_without_a_cluster_the_places_that_were_tried_are_named() -> None:
    assert f"no cluster runs in .kvstore of {Path.cwd()} or its parents" in fault("heal", code=1)
    assert f"of {Path.cwd()} or its parents" in fault("list")
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(SOCKET_FILE)
    assert "no cluster runs in .." in fault("--data-dir=.", "list", code=1)


@pytest.mark.long
def test_faults_on_a_plain_cluster_prove_their_effect_or_fail() -> None:
    with serving("--size=1") as cluster, connect(cluster.port) as client:
        assert "kvstore local --faults" in fault("lose-answer", code=1)
        assert "no member 'infra2': use infra1, leader or" in fault("kill", "infra2", code=1)
        assert "no follower is left" in fault("pause", "follower", code=1)
        assert "there is no lease 00000000000000ff" in fault("expire-lease", "ff", code=1)
        client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=0x10, TTL=600))
        client.put(b"held", b"1", lease=0x10)
        assert "(hit 1 lease)" in fault("expire-lease", "0000000000000010")
        assert not client.get(b"held").kvs

        assert fault("pause", "leader", "--for", "200ms").startswith(
            f"{named()}Injected: pause infra1 (hit"
        )
        cluster.read_until(r"^Injected: pause infra1 \(hit 1 member\); heals after 0.2 s$")
        cluster.read_until("^Healed: pause infra1")
        fault("nospace", "--for=1h")
        assert re.search(r"\nnospace +active, 3\d\d\d s left +1 alarm\n", fault("list"))
        with pytest.raises(grpc.RpcError, match="space exceeded"):
            client.put(b"key", b"1")
        assert "Healed: nospace (hit 1 alarm)" in fault("heal")
        client.put(b"key", b"1")
        assert fault("list").endswith("No fault is active.\n")


@pytest.mark.long
def test_a_cluster_outlives_the_kill_of_all_members_and_keeps_its_directory() -> None:
    data_dir = Path("long" * 30, "data").absolute()
    options = ("--size=1", f"--data-dir={data_dir}")
    with serving(*options) as cluster:
        assert stat.S_IMODE((data_dir / SOCKET_FILE).stat().st_mode) == 0o600
        fault("kill", "leader", options[1])
        assert "kill infra1 hit no member" in fault("kill", "infra1", options[1], code=1)
        with local(Path.cwd(), *options, port=cluster.port) as second:
            assert second.end() == 1
        assert "is running already, as process" in second.printed
        assert "Started: infra1" in fault(options[1], "heal")
        cluster.read_until("^infra1 runs again")
        fault("pause", "infra1", options[1])
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0
    assert (data_dir / "infra1.log").read_text().endswith("closed etcd server\n")
    assert not (data_dir / SOCKET_FILE).exists()


@pytest.mark.medium
def test_a_partition_and_a_lost_answer_reach_the_users_client() -> None:
    with serving("--faults") as cluster:
        old, _ = first_leader(cluster)
        proof = fault("partition", "leader").removeprefix(named())
        assert re.fullmatch(rf"Injected: partition {old} \| \w+ \w+ \(hit [\d,]+ bytes\)\n", proof)
        new = cluster.read_until(LEADS)[1]
        assert new != old
        with connect(port_of(cluster, new)) as client:
            assert "hit no call yet" in fault("lose-answer", "--prefix=a/", "--count=1")
            with pytest.raises(grpc.RpcError, match="request timed out"):
                client.put(b"a/1", b"applied")
            assert client.get(b"a/1").kvs[0].value == b"applied"
        cluster.read_until(r"^Healed: lose-answer .* \(hit 1 call\)$")
        assert "affects no link" in fault("cut", "leader", "leader", code=1)
        assert "'boom' is unknown" in fault("fail", "boom", code=1)
        fault("fail", "no-leader", "--prefix=unused/")
        healed = fault("heal", code=1)
        assert "Healed: partition" in healed
        assert "Ended earlier: lose-answer" in healed
        assert healed.endswith("but fail under 'unused/' with no-leader hit no call\n")


@pytest.mark.long
def test_each_change_of_leader_is_printed_with_authentication_enabled() -> None:
    with serving() as cluster:
        assert "kvstore local --faults" in fault("partition", "leader", code=1)
        old, pid = first_leader(cluster)
        with connect(cluster.port) as client:
            enable_auth(client.call, {"root": User("secret")})
        os.kill(pid, signal.SIGSTOP)
        new = cluster.read_until(LEADS)[1]
        assert new != old
        os.kill(pid, signal.SIGCONT)
        with connect(port_of(cluster, old), user="root", password="secret") as client:
            client.put(b"caught", b"up")
            target = client.get(b"caught").header.member_id
        with connect(port_of(cluster, new), user="root", password="secret") as client:
            client.call("Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=target))
        assert cluster.read_until(LEADS).groups() == (old, str(pid))
        fault("kill", "leader", "--for=1s")
        cluster.read_until(f"^{old} runs again")


@pytest.mark.long
def test_faults_that_need_root_say_so(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving("--size=1") as cluster:
        with connect(cluster.port) as client:
            enable_auth(client.call, {"root": User("secret")})
        assert "pass --user root:PASSWORD" in fault("nospace", code=1)
        assert "password is wrong" in fault("nospace", "--user=root:guess", code=1)
        monkeypatch.setenv("ETCDCTL_USER", "root:secret")
        fault("nospace", "--for=100ms")
        cluster.read_until("^Healed: nospace")
    assert "secret" not in cluster.printed


@pytest.mark.long
def test_a_rollback_asks_first_and_keeps_a_backup(tmp_path: Path) -> None:
    def roll_back(stdin: int, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "kvstore", "fault", "rollback", "old.db", *words],
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdin=stdin,
            capture_output=True,
            text=True,
            timeout=3 * HANG_S,
        )

    def answer(text: bytes) -> subprocess.CompletedProcess[str]:
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, text)
            return roll_back(terminal)
        finally:
            os.close(keyboard)
            os.close(terminal)

    with serving("--size=2") as cluster:
        with connect(cluster.port) as client:
            client.put(b"key", b"old")
            save_snapshot(client, tmp_path / "old.db")
            client.put(b"key", b"new")
            refused, declined = roll_back(subprocess.DEVNULL), answer(b"\n")
            assert (refused.returncode, "pass --yes" in refused.stderr) == (1, True)
            assert (declined.returncode, "nothing has changed" in declined.stderr) == (1, True)
            (tmp_path / "bad.db").write_text("not a snapshot")
            assert "nothing changed" in fault("rollback", "bad.db", "--yes", code=1)
            assert client.get(b"key").kvs[0].value == b"new"
        done = answer(b"y\n")
        assert done.returncode == 0, done.stderr
        backup = Path(re.search(r"the previous data is in (\S+)", done.stdout)[1])
        assert len(list(backup.glob("infra?.etcd/member/wal"))) == 2
        with connect(cluster.port) as client:
            assert client.get(b"key").kvs[0].value == b"old"
        assert cluster.process.poll() is None


@pytest.mark.long
@pytest.mark.parametrize("tls", [False, True])
def test_a_data_directory_works_with_and_without_proxies_in_turn(tls: bool) -> None:
    port, files = (
        free_base_port(),
        Folder(Path(".kvstore/tls/certs")).of_user("root") if tls else None,
    )
    for run, proxies in enumerate([(), ("--faults",), ()]):
        options = ("--size=2", *proxies, *(["--tls"] if tls else []))
        with serving(*options, port=port) as cluster, connect(port + 10, files) as client:
            client.put(b"run/%d" % run, b"")
            assert client.get(b"run/", range_end=b"run0").count == run + 1
            if proxies:
                assert "bytes)" in fault("slow", "follower", "10ms")
                fault("fail", "no-space", "--method=Put", "--count=1")
                with pytest.raises(grpc.RpcError, match="space exceeded"):
                    client.put(b"refused", b"")
            fault("nospace")  # the stop heals it, or the next run's put would fail
        assert cluster.process.returncode == 0


@pytest.mark.long
def test_two_default_clusters_need_a_choice_and_an_ephemeral_one_names_its_directory() -> None:
    with serving("--size=1"), serving("--size=1", "--tls"):
        assert "choose with --data-dir" in fault("heal", code=1)
    with serving("--size=1", "--ephemeral") as cluster:
        words = re.search(r" fault (.*)", cluster.printed)[1].split()
        assert fault(*words).endswith("No fault is active.\n")


@pytest.mark.long
def test_a_killed_local_leaves_no_member_and_its_socket_does_not_block_the_next() -> None:
    def refuses(port: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) != 0

    with serving("--size=1") as cluster:
        cluster.process.kill()
    port = cluster.port
    wait_until(lambda: refuses(port) and refuses(port + 1), HANG_S, "the member ends")
    assert Path(".kvstore/local", SOCKET_FILE).is_socket()
    assert "no cluster runs" in fault("heal", code=1)
    with serving("--size=1", port=port):
        assert fault("heal") == f"{named()}No fault was active.\n"


@pytest.mark.long
def test_a_file_in_the_place_of_the_socket_is_kept_and_faults_arrive(tmp_path: Path) -> None:
    (tmp_path / SOCKET_FILE).write_text("mine")
    with serving("--size=1", "--data-dir=.") as cluster:
        assert fault("--data-dir=.", "heal") == f"Cluster: {Path.cwd()}\nNo fault was active.\n"
        cluster.process.terminate()
        assert cluster.end() == 0
    assert (tmp_path / SOCKET_FILE).read_text() == "mine"


@pytest.mark.long
def test_a_second_ctrl_c_kills_members_that_have_not_stopped() -> None:
    with serving("--size=1") as cluster:
        _, pid = first_leader(cluster)
        os.kill(pid, signal.SIGSTOP)
        cluster.process.send_signal(signal.SIGSTOP)  # so that both signals arrive together
        cluster.process.send_signal(signal.SIGINT)
        cluster.process.send_signal(signal.SIGTERM)
        cluster.process.send_signal(signal.SIGCONT)
        assert cluster.end() == 0
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
    assert "closed etcd server" not in Path(".kvstore/local/infra1.log").read_text()
