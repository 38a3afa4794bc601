"""``kvstore local``: ports, data directory, and one real member from start to end."""

import io
import os
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.options_file import require_same_options, write_options
from kvstore.cli.local.output import Printer
from kvstore.cli.local.ports import check_ports
from kvstore.cli.local_command import MAX_SIZE, main
from kvstore.client import Client
from kvstore.cluster.base_port import client_ports
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2
from tests.cli.local_process import ROOT, local
from tests.harness.ports import free_base_port


def test_up_to_three_members_have_the_ports_of_etcds_example() -> None:
    assert client_ports(3, 2379) == [2379, 22379, 32379]


def test_the_default_ports_are_none_that_linux_takes_for_outgoing_connections() -> None:
    taken_from = 32_768
    assert all(client_ports(size, 2379)[-1] + 1 < taken_from for size in range(1, MAX_SIZE + 1))


@pytest.mark.parametrize(
    ("size", "base_port", "ports"),
    [
        (1, 2379, [2379]),
        (4, 2379, [2379, 2389, 2399, 2409]),
        (3, 4000, [4000, 4010, 4020]),
        (1, 65_534, [65_534]),
    ],
)
def test_other_sizes_and_base_ports_are_counted_by_ten(
    size: int, base_port: int, ports: list[int]
) -> None:
    assert client_ports(size, base_port) == ports


def test_ports_above_the_last_one_are_refused() -> None:
    with pytest.raises(ValueError, match=r"--base-port 65530: 2 members need ports up to 65541"):
        client_ports(2, 65_530)


def test_members_know_each_other(tmp_path: Path) -> None:
    with LocalCluster([4000, 4010], tmp_path, None, faults=False) as cluster:
        commands = [cluster.command(number) for number in (0, 1)]
    initial = "--initial-cluster=infra1=http://127.0.0.1:4001,infra2=http://127.0.0.1:4011"
    assert all(initial in command for command in commands)
    assert f"--data-dir={tmp_path / 'infra2.etcd'}" in commands[1]
    assert "--listen-client-urls=http://127.0.0.1:4010" in commands[1]


def test_every_taken_port_is_named() -> None:
    port = free_base_port() + 1
    with socket.create_server(("127.0.0.1", port)), pytest.raises(LocalError) as raised:
        check_ports([port - 1])
    assert f"port {port} (peer port of infra1): another program listens there" in str(raised.value)
    assert "--base-port" in str(raised.value)


def test_a_port_of_an_outgoing_connection_is_not_said_to_be_listened_on() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as connection,
        pytest.raises(LocalError, match=r"client port of infra1\): an outgoing connection"),
    ):
        check_ports([connection.getsockname()[1]])


def test_a_taken_port_ends_the_command(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        options = ["--size=1", f"--base-port={port}", f"--data-dir={tmp_path / 'data'}"]
        assert main(options) == 1
    assert f"port {port} (client port of infra1)" in capsys.readouterr().err
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("made_with", "advice"),
    [
        (None, "or choose another --base-port."),
        (0, "another --base-port and another --data-dir."),
        (10, "--base-port {port} without --tls: use the same options"),
    ],
)
def test_the_advice_for_a_taken_port_suits_the_data(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], made_with: int | None, advice: str
) -> None:
    port = free_base_port()
    if made_with is not None:
        write_options(tmp_path, {"size": 1, "base_port": port + made_with})
    with socket.create_server(("127.0.0.1", port)):
        assert main(["--size=1", f"--base-port={port}", f"--data-dir={tmp_path}"]) == 1
    assert advice.format(port=port + 10) in capsys.readouterr().err


def test_data_of_a_cluster_of_another_shape_are_refused(tmp_path: Path, capsys) -> None:
    write_options(tmp_path, {"size": 3, "base_port": 2379})
    assert main(["--size=5", f"--data-dir={tmp_path}"]) == 1
    assert "made with --size 3 --base-port 2379 without" in capsys.readouterr().err


def test_a_data_directory_that_is_a_file_is_refused(tmp_path: Path, capsys) -> None:
    (tmp_path / "file").write_text("")
    assert main([f"--data-dir={tmp_path / 'file'}"]) == 1
    assert f"--data-dir {tmp_path / 'file'} is not a directory" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        (["--size=0"], "--size must be 1 to 9 (set to 0)"),
        (["--size=10"], "--size must be 1 to 9 (set to 10)"),
        (["--base-port=65535"], "--base-port must be 0 to 65534 (set to 65535)"),
        (["--ephemeral", "--data-dir=x"], "not allowed with argument"),
    ],
)
def test_options_out_of_range_are_named(
    options: list[str], complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as ended:
        main(options)
    assert ended.value.code == 2
    assert complaint in capsys.readouterr().err


@pytest.mark.parametrize(
    ("environment", "line"),
    [
        ({}, "m1 | hello\n"),
        ({"FORCE_COLOR": "1"}, "\x1b[36mm1 |\x1b[0m hello\n"),
        ({"FORCE_COLOR": "1", "NO_COLOR": "1"}, "m1 | hello\n"),
    ],
)
def test_lines_are_coloured_only_where_that_is_wanted(
    environment: dict[str, str], line: str
) -> None:
    out = io.StringIO()
    Printer(out, 2, environment).line("m1", "hello")
    assert out.getvalue() == line


@pytest.mark.medium
def test_the_lines_shown_work_when_pasted_and_no_log_stands_between_them(tmp_path: Path) -> None:
    with local(tmp_path, "--size=1", "--data-dir=data") as cluster:
        row = cluster.read_until(r"^infra1 +(\S+) +(\S+) +(\d+) +leader$")
        pasted = [
            cluster.read_until(text)[0] for text in ("  export .*", "  .* put .*", "  .* get .*")
        ]
        done = subprocess.run(
            "\n".join(pasted),
            shell=True,
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
        )
        assert done.stdout == "OK\ngreeting\nhello\n", done.stderr
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0
    assert row[1] == f"http://127.0.0.1:{cluster.port}"
    assert row[2] == f"http://127.0.0.1:{cluster.port + 1}"
    with pytest.raises(ProcessLookupError):
        os.kill(int(row[3]), 0)
    lines = [line for line in cluster.printed.splitlines() if line]
    assert lines[0] == f"New cluster in {tmp_path / 'data'}."
    assert lines[-3:] == [
        "Logs: data/*.log",
        "Ctrl-C stops the cluster.",
        "Stopped; data and logs are in data. The same command starts the cluster again.",
    ]
    assert lines[-4].startswith("Dashboard: http://127.0.0.1:")
    assert len([line for line in lines if "no_proxy" not in line.lower()]) == 12
    assert "\tinfo\t" in (tmp_path / "data" / "infra1.log").read_text()


def test_a_port_that_the_dashboard_cannot_have_is_named(
    capsys: pytest.CaptureFixture[str],
) -> None:
    base = free_base_port()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        for port, why in ((taken.getsockname()[1], "Address already"), (base + 1, "a member")):
            options = ["--size=1", "--ephemeral", f"--base-port={base}", f"--ui-port={port}"]
            assert main(options) == 1
            assert f"--ui-port {port}: {why}" in capsys.readouterr().err


@pytest.mark.long
def test_with_tls_the_lines_shown_work_and_nobody_gets_in_without_a_certificate(
    tmp_path: Path,
) -> None:
    with local(tmp_path, "--size=1", "--tls", "--data-dir=data") as cluster:
        row = cluster.read_until(r"^infra1 +(https://\S+) +(https://\S+) ")
        shown = ("export ETCDCTL_ENDPOINTS=", "export ETCDCTL_CACERT=", "export ETCDCTL_CERT=")
        lines = (*shown, "export ETCDCTL_KEY=", ".* put ", ".* get ")
        pasted = [cluster.read_until(f"  {line}.*")[0] for line in lines]
        save = f"{sys.executable} -m kvstore snapshot save backup --endpoints={row[1]}"
        done = subprocess.run(
            "\n".join([*pasted, save]),
            shell=True,
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            capture_output=True,
            text=True,
        )
        expected = "OK\ngreeting\nhello\nSnapshot saved at backup\n"
        assert done.stdout.startswith(expected), done.stderr
        context = ssl.create_default_context(cafile=tmp_path / "data" / "certs" / "ca.crt")
        for url in row.groups():
            with pytest.raises(OSError, match=r"(?i)certificate required|reset|closed connection"):
                urllib.request.urlopen(f"{url}/version", context=context)
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0
    with pytest.raises(LocalError, match=r"made with --size 1 --base-port \d+ --tls: use the same"):
        require_same_options(tmp_path / "data", {"size": 1, "base_port": cluster.port})


@pytest.mark.long
def test_a_cluster_that_is_stopped_while_it_starts_says_only_that(tmp_path: Path) -> None:
    with local(tmp_path, "--size=3", "--data-dir=data") as cluster:
        log = tmp_path / "data" / "infra3.log"
        wait_until(lambda: log.exists() and log.stat().st_size > 0, 30, "the members start")
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0
    assert cluster.printed.startswith(("\nStopped; ", "New cluster"))
    assert "Traceback" not in cluster.printed


@pytest.mark.long
def test_an_ephemeral_cluster_with_logs_and_no_dashboard_shows_just_that_and_leaves_nothing(
    tmp_path: Path,
) -> None:
    with local(tmp_path, "--size=1", "--ephemeral", "--logs", "--no-ui") as cluster:
        cluster.read_until(r"^infra1 \| .*\tinfo\t")
        cluster.read_until("Ctrl-C stops")
        cluster.process.send_signal(signal.SIGTERM)
        assert cluster.end() == 0
    assert "Dashboard" not in cluster.printed
    assert "--unsafe-no-fsync is set" in cluster.printed
    assert "Stopped; nothing is kept" in cluster.printed
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_a_killed_member_is_started_again_as_the_hint_says(tmp_path: Path) -> None:
    with local(tmp_path, "--size=2", "--ephemeral") as cluster:
        pids = [int(cluster.read_until(rf"^infra{i} .* (\d+) +\w+$")[1]) for i in (1, 2)]
        cluster.read_until("Ctrl-C stops")
        os.kill(pids[1], signal.SIGKILL)
        hint = rf"^infra2 \(pid {pids[1]}\) was killed by SIGKILL. Start it again: (kill .*)$"
        subprocess.run(cluster.read_until(hint)[1].split(), check=True)
        pids[1] = int(cluster.read_until(r"^infra2 runs again \(pid (\d+)\)$")[1])
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        assert cluster.end() == 1
    assert cluster.printed.endswith("kvstore local: no member is left\n")


@pytest.mark.long
def test_the_next_leader_is_named(tmp_path: Path) -> None:
    """People kill one leader after the other."""
    with local(tmp_path, "--size=3", "--ephemeral") as cluster:
        pid = int(cluster.read_until(r"^infra\d .* (\d+) +leader$")[1])
        cluster.read_until("Ctrl-C stops")
        os.kill(pid, signal.SIGKILL)
        second = int(cluster.read_until(r"^infra\d \(pid (\d+)\) leads now\.$")[1])
        assert second != pid
        os.kill(second, signal.SIGKILL)
        cluster.read_until("^Without a majority, nothing can be written")
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0


@pytest.mark.medium
def test_the_log_of_a_member_that_cannot_start_is_shown(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "infra1.etcd").write_text("in the way")
    with local(tmp_path, "--size=1", "--data-dir=data") as cluster:
        assert cluster.end() == 1
    assert "infra1 ended before it served" in cluster.printed
    assert "infra1.etcd" in cluster.printed


def change(client: Client, rpc: str, request: Any) -> None:
    """Change the members, once they have been connected for long enough."""

    def done() -> bool:
        try:
            client.call(f"Cluster/{rpc}", request)
        except grpc.RpcError as error:
            assert error.details() == "etcdserver: unhealthy cluster"
            return False
        return True

    wait_until(done, 30, "the members may change")


def remove(client: Client, name: str) -> None:
    members = client.call("Cluster/MemberList", rpc_pb2.MemberListRequest()).members
    [gone] = [member.ID for member in members if member.name == name]
    change(client, "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=gone))


@pytest.mark.long
def test_a_removed_member_is_replaced_as_the_hint_says(tmp_path: Path) -> None:
    """And without it, the cluster starts again."""
    options = ("--size=3", "--data-dir=data")
    with local(tmp_path, *options) as cluster:
        cluster.read_until("Ctrl-C stops")
        port = cluster.port
        with Client(f"127.0.0.1:{port}") as client:
            client.put(b"kept", b"1")
            remove(client, "infra3")
        cluster.read_until("^infra3 was removed from the cluster. To replace it:$")
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0
    with local(tmp_path, *options, port=port) as cluster:
        cluster.read_until(r"^infra3 .* ended$")
        cluster.read_until("^infra3 was removed from the cluster. To replace it:$")
        subprocess.run(cluster.read_until("^  .*$")[0], shell=True, cwd=tmp_path, check=True)
        cluster.read_until("^infra3 runs again")
        with Client(f"127.0.0.1:{port + 20}", dial_timeout_s=30) as client:
            assert client.get(b"kept").kvs[0].value == b"1"
            members = client.call("Cluster/MemberList", rpc_pb2.MemberListRequest()).members
            assert [member.name for member in members].count("infra3") == 1


@pytest.mark.long
def test_members_without_data_never_begin_a_cluster_of_their_own(tmp_path: Path) -> None:
    """Even if they are most of them: there would be two clusters behind the same addresses."""
    options = ("--size=3", "--data-dir=data")
    with local(tmp_path, *options) as cluster:
        cluster.read_until("Ctrl-C stops")
        port = cluster.port
        with Client(f"127.0.0.1:{port}") as client:
            for name in ("infra3", "infra2"):
                remove(client, name)
                cluster.read_until(f"^{name} was removed from the cluster")
            client.put(b"kept", b"1")
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0
    for name in ("infra2", "infra3"):
        shutil.rmtree(tmp_path / "data" / f"{name}.etcd")
    with local(tmp_path, *options, port=port) as cluster:
        cluster.read_until(r"^infra1 .* leader$")
        cluster.read_until("^infra2 has no data")
        cluster.read_until("^infra3 has no data")
        with Client(f"127.0.0.1:{port}") as client:
            assert client.get(b"kept").kvs[0].value == b"1"
            url = f"http://127.0.0.1:{port + 21}"
            client.call("Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url]))
        cluster.process.send_signal(signal.SIGINT)
        assert cluster.end() == 0
    with local(tmp_path, *options, port=port) as cluster:
        cluster.read_until(r"^infra3 .* (follower|leader)$")
