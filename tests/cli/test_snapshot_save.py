"""``kvstore snapshot save`` keeps a good backup, and still rescues what a member has."""

import re
import signal
import socket
import subprocess

import pytest

from kvstore.cli.main import main
from kvstore.cli.snapshot_folder import RECORDS
from kvstore.client import Client, ClientError, Unavailable
from kvstore.pb import rpc_pb2
from kvstore.testing import wait_until
from tests.cli.drawn.twins import link
from tests.cli.here import run_here
from tests.harness.hosts import WAIT_S, Hosts, unused_url
from tests.harness.snapshots import OURS

pytestmark = pytest.mark.medium


@pytest.fixture
def hosts(tmp_path):
    with Hosts(tmp_path) as made:
        yield made


def save(host, path, *flags) -> int:
    return main(["snapshot", "save", str(path), f"--endpoints={host.endpoint}", *flags], {})


def test_a_member_that_has_lost_its_data_does_not_replace_the_backup(hosts, tmp_path, capsys):
    [host] = hosts.cluster(1)
    (folder := tmp_path / "backups").mkdir()
    backup = folder / "nightly.db"
    host.client.put("k", "v")
    assert save(host, backup) == 0
    host.client.compact(host.client.put("k", "later").header.revision)
    assert save(host, backup) == 0
    good = backup.read_bytes()

    host.unmount()
    host.start().serves()
    for flags in ((), ("--stale",)):
        assert save(host, backup, *flags) == 1
        assert "was kept, because it has revision 3" in capsys.readouterr().err
    assert (list(folder.iterdir()), backup.read_bytes()) == ([backup], good)
    assert save(host, folder / "other.db") == 0

    host.mount()
    assert save(host.start("--force-new-cluster").serves(), backup) == 0


def test_only_a_rescue_saves_from_a_blamed_member_or_one_without_a_quorum(hosts, tmp_path, capsys):
    m1, m2 = hosts.cluster(2)
    path = tmp_path / "backup.db"
    alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", alarm="CORRUPT", memberID=m1.id_of(m1))
    m1.client.call("Maintenance/Alarm", alarm)
    assert save(m1, path) == 1
    assert "a CORRUPT alarm says" in capsys.readouterr().err
    assert not path.exists()
    assert (save(m1, path, "--stale"), save(m2, path)) == (0, 0)

    m2.kill()
    wait_until(lambda: not m1.client.status().leader, WAIT_S, "the leader is gone")
    with Client(m1.endpoint, timeout_s=0.5) as client, pytest.raises(ClientError):
        next(client.snapshot())
    assert sum(len(part.blob) for part in m1.client.snapshot(require_leader=False)) % 512 == 32
    assert save(m1, path, "--stale") == 0


def test_etcdctl_saves_a_survivor_but_not_over_a_file_that_has_more(hosts, tmp_path):
    program = link(tmp_path, "etcdctl")

    def etcdctl_save(host, name):
        command = [program, f"--endpoints={host.endpoint}", "snapshot", "save", tmp_path / name]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)

    [ahead] = hosts.cluster(1)
    for value in ("1", "2", "3"):
        ahead.client.put("k", value)
    healthy = etcdctl_save(ahead, "full.db")
    assert (healthy.returncode, "Warning" in healthy.stderr) == (0, False)
    full = (tmp_path / "full.db").read_bytes()

    survivor, lost = hosts.cluster(2)
    survivor.client.put("k", "precious")
    lost.kill()
    # The first attempt may come before the survivor has noticed that the quorum is lost.
    for name in ("first.db", "second.db"):
        rescue = etcdctl_save(survivor, name)
        assert rescue.returncode == 0, rescue.stderr
        assert "cannot confirm that it has all writes" in rescue.stderr
        assert b"precious" in (tmp_path / name).read_bytes()
    assert save(survivor, tmp_path / "own-name.db", "--command-timeout=1s") == 1
    refused = etcdctl_save(survivor, "full.db")
    assert (refused.returncode, "was kept" in refused.stderr) == (5, True)
    assert (tmp_path / "full.db").read_bytes() == full

    for flag, code, text in (
        ("--endpoints=a:1,b:2", 5, "one selected node"),
        ("--keep=1", 1, "keep"),
    ):
        command = [program, "snapshot", "save", tmp_path, f"--endpoints={ahead.endpoint}", flag]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
        assert (done.returncode, text in done.stderr) == (code, True)


def test_members_that_are_down_hung_or_blamed_are_passed_over(hosts, tmp_path):
    hung, blamed, good = hosts.cluster(3)
    alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", alarm="CORRUPT", memberID=good.id_of(blamed))
    good.client.put("k", "precious")
    good.client.call("Maintenance/Alarm", alarm)
    hung.member.signal(signal.SIGSTOP)
    blamed.answers()
    bad = [unused_url(), hung.endpoint, blamed.endpoint]
    (folder := tmp_path / "backups").mkdir()
    words = ["snapshot", "save", str(folder), "--keep=1", "--dial-timeout=1s"]

    done = run_here(words, {"ETCDCTL_ENDPOINTS": ",".join([*bad, good.endpoint])})
    [saved] = folder.glob("*.db")
    assert (done.returncode, done.stdout.splitlines()[0]) == (0, f"Snapshot saved at {saved}")
    assert saved.name.startswith(f"{good.client.status().header.cluster_id:016x}-")
    assert b"precious" in saved.read_bytes()
    for endpoint, line in zip(bad, done.stderr.splitlines(), strict=True):
        assert line.startswith("Warning: ") and endpoint in line

    variables = {"ETCDCTL_ENDPOINTS": f"{bad[0]},{blamed.endpoint}"}
    done = run_here(words, variables)
    assert (done.returncode, list(folder.glob("*.db"))) == (1, [saved])
    [advice] = re.findall(r"Error: none of these .*`kvstore (snapshot save .*)`", done.stderr)
    assert run_here(advice.replace("FILE", f"{tmp_path}/f").split(), variables).returncode == 0


def test_a_download_that_breaks_off_starts_again_except_in_a_pipe(hosts, tmp_path, monkeypatch):
    [host] = hosts.cluster(1)
    host.client.put("k", "v")
    snapshot = Client.snapshot
    calls = []

    def break_off_once(client, **keywords):
        calls.append(client)
        for part in snapshot(client, **keywords):
            yield part
            if len(calls) == 1:
                yield rpc_pb2.SnapshotResponse(blob=bytes(1 << 20))  # more than the next has
                raise Unavailable("injected")

    monkeypatch.setattr(Client, "snapshot", break_off_once)
    twice = {"ETCDCTL_ENDPOINTS": f"{host.endpoint},http://{host.endpoint}"}
    done = run_here(["snapshot", "save", f"{tmp_path}/f"], twice)
    assert (done.returncode, "injected" in done.stderr) == (0, True)
    assert (tmp_path / "f").stat().st_size < 1 << 20
    assert run_here(["snapshot", "status", f"{tmp_path}/f"], {}).returncode == 0
    calls.clear()
    assert (run_here(["snapshot", "save", "-"], twice).returncode, len(calls)) == (1, 1)


def test_a_host_without_a_scheme_gets_the_tls_of_the_others(hosts, tmp_path):
    [plain] = hosts.cluster(1)
    endpoints = f"{unused_url().replace('http', 'https')},{plain.endpoint}"
    words = ["snapshot", "save", f"{tmp_path}/f", "--dial-timeout=300ms"]
    assert run_here(words, {"ETCDCTL_ENDPOINTS": endpoints}).returncode == 1


def test_a_kill_a_full_disk_and_a_second_run_lose_no_backup(hosts, tmp_path):
    [host] = hosts.cluster(1)
    host.client.put("k", bytes(100_000))
    (folder := tmp_path / "backups").mkdir()
    command = [*OURS, "save", folder, "--keep=1", f"--dial-timeout={WAIT_S}s"]

    def start(endpoint, *prefix):
        words = [*prefix, *command, f"--endpoints={endpoint}"]
        process = hosts.enter_context(subprocess.Popen(words, stderr=subprocess.PIPE, text=True))
        hosts.callback(process.kill)
        return process

    assert save(host, folder, "--keep=1") == 0
    [first] = folder.glob("*.db")
    full = start(host.endpoint, "sh", "-c", 'ulimit -f 64; exec "$@"', "sh")
    assert f"the backup into {folder} failed: " in full.stderr.read()
    assert (full.wait(WAIT_S), (folder / RECORDS / "draft").exists()) == (1, False)

    with socket.create_server(("127.0.0.1", 0)) as silent:
        stuck = start(f"127.0.0.1:{silent.getsockname()[1]}")
        wait_until((folder / RECORDS / "draft").exists, WAIT_S, "the first run has begun")
        second = start(host.endpoint)
        assert "Waiting for another run" in second.stderr.readline()
        assert list(folder.glob("*.db")) == [first]
        stuck.kill()
    assert second.wait(WAIT_S) == 0
    [last] = folder.glob("*.db")
    assert (last > first, len(list((folder / RECORDS).iterdir()))) == (True, 2)
