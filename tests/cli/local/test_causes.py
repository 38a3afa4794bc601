"""A failure names its cause, from what the member reports and not from its log."""

import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from kvstore.cli.local.directory import advice_for
from kvstore.cli.local.hints import repair_command
from kvstore.cli.local.member_data import DATABASE, read_directory
from kvstore.cli.local.member_reports import ReportPipe
from kvstore.client import Client, ClientError
from kvstore.cluster.processes.launch import Member, Place
from kvstore.server.main.reports import Status
from kvstore.testing import Cluster, wait_until
from tests.cli.local.project import SMALL, WAIT_S, client_of
from tests.cli.local_process import ROOT, local
from tests.server.storage.disks import leave_free, mounted_tmpfs

SILENT = "--flags=--log-level=fatal"
MIB = 1 << 20


def reports_after(tmp_path, *sent):
    """Return the pipe of a real process that has sent some statuses and ended."""
    member = Member("a", Place("", 0, 0, 0, 0), tmp_path, tmp_path / "log")
    script = "\n".join(
        [
            "import runpy",
            f"module = runpy.run_path({str(ROOT / 'kvstore/server/main/reports.py')!r})",
            f"for term, status in enumerate({[status.value for status in sent]}):",
            "    module['send'](status, 'why\\n', term)",
        ]
    )
    pipe = ReportPipe(member)
    with pipe.passed_on():
        member.start([sys.executable, "-S", "-c", script])
    assert member.wait_exit() == 0, member.log_tail()
    return closing(pipe)


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        ([], None),
        ([Status.WAITS], Status.WAITS),
        ([Status.REFUSED, Status.WAITS], Status.REFUSED),
        ([Status.REFUSED, Status.FOLLOWS], Status.FOLLOWS),
        ([Status.FAILED, Status.FOLLOWS, Status.REMOVED], Status.FAILED),
    ],
)
def test_a_refusal_lasts_until_there_is_a_leader_and_the_first_end_counts(tmp_path, sent, status):
    with reports_after(tmp_path, *sent) as pipe:
        assert pipe.status == status


def test_a_member_is_not_held_up_by_reports_that_nobody_reads(tmp_path):
    with reports_after(tmp_path, *[Status.LEADS] * 4000) as pipe:
        terms = pipe.take_terms_won()
    assert 0 < len(terms) < 4000
    assert terms == list(range(len(terms)))


@pytest.mark.medium
def test_a_database_that_is_cut_short_at_any_length_is_damaged_and_no_obstacle(tmp_path):
    with Cluster(1, tmp_path, links=False, flags=["--unsafe-no-fsync"]) as cluster:
        cluster.start()
        cluster.client().put("a", "b")
        cluster.stop(0)
    data_dir = cluster.members[0].data_dir
    assert not read_directory(data_dir, verify=True).damage
    for length in (8193, 8192, 4096, 100, 1, 0):
        os.truncate(data_dir / DATABASE, length)
        found = read_directory(data_dir, verify=True)
        assert (found.damage, found.obstacle) == ("has no readable database", ""), length


def write_on_a_full_disk(disk, endpoint):
    with suppress(OSError), (disk / "filler").open("wb", buffering=0) as filler:
        for _ in range(shutil.disk_usage(disk).total // MIB + 1):
            filler.write(bytes(MIB))
    with suppress(ClientError), Client(endpoint, dial_timeout_s=60) as client:
        for number in range(200):
            client.put(str(number), bytes(MIB))


@pytest.mark.long
def test_a_detached_cluster_names_the_full_disk_when_asked_and_heals_once_there_is_room(project):
    with mounted_tmpfs(project.path / "disk", "size=200m") as disk:
        cluster = project.detach(cwd=disk)
        write_on_a_full_disk(disk, cluster["endpoints"])
        asked = wait_until(
            lambda: project.run("local", "--env", cwd=disk).stderr or None, WAIT_S, ""
        )
        assert "infra1 is down" in asked and "No space left on device" in asked
        assert project.run("local", *SMALL, "--detach", cwd=disk).returncode == 1
        (disk / "filler").unlink()
        assert project.run("fault", "heal", cwd=disk).returncode == 0
        assert project.detach(cwd=disk) == cluster
        project.run("local", "--stop", cwd=disk)


@pytest.mark.medium
def test_a_full_disk_is_named_although_the_logs_are_on_it(tmp_path):
    with mounted_tmpfs(tmp_path / "disk", "size=100m") as disk:
        with local(disk, "--size=1", "--no-ui", SILENT) as cluster:
            cluster.read_until("Ctrl-C stops")
            write_on_a_full_disk(disk, f"127.0.0.1:{cluster.port}")
            assert cluster.end() == 1
        assert "No space left on device" in cluster.printed
        assert "The disk is full" in cluster.printed
        assert not re.search("repair|Start it again", cluster.printed)
        (disk / "filler").unlink()
        with local(disk, "--size=1", "--no-ui", port=cluster.port) as cluster:
            cluster.read_until("Ctrl-C stops")


@pytest.mark.long
@pytest.mark.parametrize("logs_that_fit", [0, 1, 2])
def test_a_first_start_without_room_for_all_names_the_disk_and_works_with_more(
    project, logs_that_fit
):
    with mounted_tmpfs(project.path / "disk", "size=260m") as disk:
        leave_free(disk, (64 * logs_that_fit + 10) * MIB)
        words = ["local", "--base-port=0", "--no-ui", "--", "kvstore", "member", "list"]
        said = project.run(*words, cwd=disk).stderr
        assert "No space left on device" in said
        assert "repair" not in said
        (disk / "filler").unlink()
        assert project.run(*words, cwd=disk).stdout.count(", started, ") == 3


@pytest.mark.long
@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="only Linux limits another process")
def test_a_file_size_limit_is_named_and_is_not_called_damage(tmp_path):
    with local(tmp_path, "--no-ui", SILENT) as cluster:
        name, pid = cluster.read_until(r"^(infra[23]) .* (\d+) +follower").groups()
        cluster.read_until("Ctrl-C stops")
        resource.prlimit(int(pid), resource.RLIMIT_FSIZE, (1, 1))
        with Client(f"127.0.0.1:{cluster.port}", timeout_s=60) as client:
            client.put("a", "b")
        cluster.read_until(rf"^{name} \(pid {pid}\) ended with 1:$")
        cluster.read_until("^  .*File too large")
        subprocess.run(cluster.read_until("^Start it again: (.*)")[1].split(), check=True)
        cluster.read_until(f"^{name} runs again")
    assert "repair" not in cluster.printed


@pytest.mark.long
def test_a_silent_log_hides_neither_a_new_leader_nor_a_removal(tmp_path):
    with local(tmp_path, "--no-ui", "--ephemeral", SILENT) as cluster:
        name, pid = cluster.read_until(r"^(infra\d) .* (\d+) +leader").groups()
        cluster.read_until("Ctrl-C stops")
        os.kill(int(pid), signal.SIGKILL)
        second = cluster.read_until(r"^(infra\d) .* leads now")[1]
        os.kill(cluster.process.pid, signal.SIGUSR1)
        cluster.read_until(f"^{name} runs again")
        endpoints = [f"127.0.0.1:{cluster.port + offset}" for offset in (0, 10, 20)]
        with Client(endpoints, timeout_s=60) as client:
            [gone] = [member.ID for member in client.members() if member.name == second]

            def is_removed():
                with suppress(ClientError):  # the members must have been connected for a while
                    client.remove_member(gone)
                return gone not in [member.ID for member in client.members()]

            wait_until(is_removed, WAIT_S, "the member is removed")
        cluster.read_until(f"^{second} was removed from the cluster")


@pytest.mark.long
def test_healing_with_a_taken_port_names_only_that(project):
    port = int(project.detach()["endpoints"][0].rpartition(":")[2])
    project.run("fault", "kill", "infra1")
    with socket.create_server(("127.0.0.1", port + 1)):
        failed = project.run("fault", "heal")
    _, heading, cause = failed.stderr.splitlines()
    assert heading == "kvstore fault: heal: infra1 ended before it served"
    assert re.search(f"(?i){port + 1}.*address already in use", cause)


@pytest.mark.long
def test_a_new_cluster_on_a_port_that_another_one_dials_is_not_called_damaged(project):
    port = project.detach("--size=3")["endpoints"][0].rpartition(":")[2]
    project.run("fault", "kill", "infra1")
    done = project.run("local", *SMALL, f"--base-port={port}", "--data-dir=other")
    assert done.returncode == 1
    assert "The members of another cluster expect one of theirs" in done.stdout + done.stderr
    assert "repair" not in done.stdout + done.stderr


BREAKS_ONCE_MARKED = """
import os, sys
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.main import main
watch = LocalCluster.watch_directories
LocalCluster.watch_directories = lambda self: 1 / 0 if os.path.exists("marked") else watch(self)
sys.exit(main())
"""


@pytest.mark.medium
def test_an_error_in_the_supervisor_is_printed_once_and_the_members_serve_on(project):
    supervisor = project.start("local", *SMALL, program=[sys.executable, "-c", BREAKS_ONCE_MARKED])
    port = None
    for line in supervisor.stdout:
        if found := re.match(r"infra1 +http://(\S+)", line):
            port = found[1]
        elif "Ctrl-C stops" in line:
            (project.path / "marked").touch()
        elif "ZeroDivisionError" in line:
            break
    with Client(port, timeout_s=60) as client:
        client.put("a", "b")
    supervisor.terminate()
    done = project.finish(supervisor)
    assert (done.returncode, "ZeroDivisionError" in done.stdout + done.stderr) == (0, False)


@pytest.mark.long
def test_members_serve_on_if_the_installed_code_moves_away(project):
    shutil.copytree(ROOT / "kvstore", project.path / "code/kvstore")
    project.environment["PYTHONPATH"] = f"{project.path / 'code'}:{ROOT}"
    cluster = project.detach("--size=3")
    (project.path / "code").rename(project.path / "moved")
    assert project.run("fault", "restart", "leader").returncode == 0
    with client_of(cluster) as client:
        client.put("a", "b")
    assert "Error" not in Path(cluster["data_dir"], "local.log").read_text()


@pytest.mark.long
def test_the_writes_of_a_project_that_is_removed_while_it_runs_are_saved(tmp_path):
    (folder := tmp_path / "project").mkdir()
    with local(folder, "--size=1", "--no-ui") as cluster:
        cluster.read_until("Ctrl-C stops")
        with Client(f"127.0.0.1:{cluster.port}", timeout_s=60) as client:
            client.put("a", "b")
        cluster.process.send_signal(signal.SIGSTOP)  # or it might save into the folder in time
        shutil.rmtree(folder)
        cluster.process.send_signal(signal.SIGCONT)
        assert cluster.end() == 1
    assert f"{folder} was removed. It is made again" in cluster.printed
    assert (folder / ".kvstore/local/.gitignore").exists()
    with local(folder, *SMALL, "--repair") as repaired:  # --base-port=0 must find the old port
        repaired.read_until("Ctrl-C stops")
        with Client(f"127.0.0.1:{cluster.port}", timeout_s=60) as client:
            assert client.value("a") == "b"


def test_the_advice_to_repair_says_if_the_environment_is_gone(tmp_path, monkeypatch):
    assert repair_command(["--tls", "--", "make"]).endswith(" local --tls --repair -- make")
    monkeypatch.setattr(sys, "executable", str(tmp_path / ".venv/bin/python"))
    assert repair_command(["--tls"]).endswith("\n  make cluster 'ARGS=--tls --repair'")


def test_only_the_clusters_own_files_get_advice_to_take_them_back(tmp_path, monkeypatch):
    def advice(path, data_dir):
        return advice_for(PermissionError(13, "denied", str(path)), data_dir)

    (data_dir := tmp_path / "data").mkdir()
    assert advice(data_dir / "local.json", data_dir).endswith(f"\n  chmod -R u+rwX {data_dir}")
    other_user = os.geteuid() + 1
    monkeypatch.setattr(os, "geteuid", lambda: other_user)
    assert advice(data_dir / "local.json", data_dir).endswith(f"chown -R {other_user} {data_dir}")
    assert "choose another --data-dir" in advice(tmp_path / "new", tmp_path / "new")
    assert advice(tmp_path / "elsewhere", data_dir) == ""
