"""``kvstore local`` with server flags, with clients in containers, and on a small disk."""

import shutil
import subprocess
import sys

import pytest

from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local_command import parser
from kvstore.client import Client, InvalidRequest, Put
from kvstore.cluster.credentials.certs import Folder
from kvstore.pb import rpc_pb2
from kvstore.system.ports import has_listener
from tests.cli.here import run_here
from tests.cli.local_process import local
from tests.harness.http_client import ask
from tests.harness.ports import free_base_port

PATIENT = {"timeout_s": 60, "dial_timeout_s": 60}


def refusal(capsys, option):
    with pytest.raises(SystemExit):
        parser().parse_args([option])
    return capsys.readouterr().err


def test_every_flag_that_the_cluster_sets_is_refused_by_name(tmp_path, capsys):
    with LocalCluster([4000], tmp_path, None, faults=False) as cluster:
        own = [word for word in cluster.command(0) if word.startswith("--")]
    dangerous = ["--force-new-cluster", "--wal-dir=a", "--config-file=a", "--join=a:1"]
    for flag in (*own, *Folder(tmp_path).server_flags(), *dangerous):
        name = flag.partition("=")[0]
        for spelling in (flag, flag[1:].replace("=", " ", 1)):
            assert f"controls {name} itself; " in refusal(capsys, f"--flags={spelling}")


@pytest.mark.parametrize(
    ("option", "complaint"),
    [
        ("--flags=--max-txn-op=1", "did you mean --max-txn-ops"),
        ("--flags='", "No closing quotation"),
        ("--flags=--version", "expected only settings"),
        ("--client-address=0.0.0.0", "name the one that clients dial"),
        ("--client-address=docker", "not an IPv4 address of this machine"),
    ],
)
def test_a_bad_option_is_refused_before_anything_starts(capsys, option, complaint):
    assert complaint in refusal(capsys, option)


@pytest.mark.medium
def test_flags_reach_the_members_and_commands_reach_them_from_a_subfolder(tmp_path, monkeypatch):
    flags = "--flags=--max-txn-ops 1 --cors=http://page.test:80"
    with local(tmp_path, "--size=1", "--no-ui", flags) as cluster:
        cluster.read_until("Ctrl-C stops")
        with (
            Client(f"127.0.0.1:{cluster.port}", **PATIENT) as client,
            pytest.raises(InvalidRequest),
        ):
            client.txn(then=[Put("a", "1"), Put("b", "1")])
        for origin, status in {"http://page.test": 200, "http://other.test": 403}.items():
            answer = ask(cluster.port, "/v3/kv/range", {"key": "YQ=="}, origin=origin)
            assert answer.status == status
        (tmp_path / "a/b").mkdir(parents=True)
        monkeypatch.chdir(tmp_path / "a/b")
        assert "heals after 5 s" in run_here(["fault", "pause", "infra1", "--for=5"], {}).stdout


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has all of 127/8")
def test_a_client_address_is_advertised_and_certified_also_for_existing_data(tmp_path):
    port, tls = free_base_port(), Folder(tmp_path / ".kvstore/tls/certs").of_user("root")
    for count, (address, *more) in enumerate([["127.0.0.2"], ["127.0.0.3", "--faults"]], 1):
        options = ("--size=1", "--tls", f"--client-address={address}", *more)
        with local(tmp_path, *options, port=port) as cluster:
            cluster.read_until("Every program on this machine can connect, but needs a certificate")
            ui_port = int(cluster.read_until(r"Dashboard: http://127.0.0.1:(\d+)")[1])
            with Client(f"{address}:{port}", tls=tls, **PATIENT) as client:
                client.put(address, "1")
                assert client.get("127", prefix=True).count == count
                [member] = client.call("Cluster/MemberList", rpc_pb2.MemberListRequest()).members
            assert member.clientURLs == [f"https://{address}:{port}"]
            assert not has_listener(address, port + 1)
            assert not has_listener(address, ui_port)


CONTAINER = """
mount -t tmpfs -o size=64m none "$TMPDIR"
ip link set lo up
unshare --net sh -c 'touch ready; exec sleep 600' & container=$!
until [ -e ready ]; do sleep 0.1; done
inside="nsenter --net --target $container"
ip link add bridge0 type veth peer name eth0 netns $container
ip address add 198.18.0.1/24 dev bridge0 && ip link set bridge0 up
$inside sh -c 'ip address add 198.18.0.2/24 dev eth0 && ip link set eth0 up'
touch out
"$0" -m kvstore local --ephemeral --no-ui --client-address 198.18.0.1 > out & cluster=$!
until grep -q Ctrl-C out; do kill -0 $cluster; sleep 0.2; done
cat out
$inside curl -sf --noproxy '*' --resolve host.docker.internal:2379:198.18.0.1 \
    http://host.docker.internal:2379/v3/kv/put -d '{"key": "YQ=="}'
$inside curl -s --noproxy '*' http://198.18.0.1:2380/version || echo no peer port
"""


@pytest.mark.long
def test_a_container_writes_to_an_ephemeral_cluster_on_a_tmpfs_of_64_mib(tmp_path, monkeypatch):
    private = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"]
    has_tools = all(map(shutil.which, ("unshare", "nsenter", "ip", "curl")))
    if not has_tools or subprocess.run([*private, "true"]).returncode:
        pytest.skip("it needs user namespaces, nsenter, ip and curl")
    (tmp_path / "shm").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "shm"))
    command = [*private, "sh", "-ec", CONTAINER, sys.executable]
    printed = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=300)
    assert printed.count(" follower\n") == 2
    assert "container that reaches 198.18.0.1 can read and change all data" in printed
    assert '"revision":"2"' in printed
    assert "no peer port" in printed
