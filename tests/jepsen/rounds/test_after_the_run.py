"""The command that a test of the server suggests, and the files that it leaves."""

import re
import shlex
import subprocess
import tempfile
from pathlib import Path

import pytest

from kvstore.nemesis.faults import power_disk
from kvstore.testing import wait_until
from tests.harness.chaos import chaos, chaos_here, jepsen_here, start
from tests.harness.etcd_programs import etcd_binary
from tests.harness.faults import lend

pytestmark = pytest.mark.medium

SMALL = ["--size=1", "--workloads=set", "--fault-seconds=0.1"]


def test_etcd_diverges_only_after_the_other_checks_and_the_narrower_command_shows_it_too(tmp_path):
    words = ["--workloads=set,requests", "--faults=defragment", "--seconds=4"]
    _, output = chaos(tmp_path / "first", f"--binary={etcd_binary('etcd')}", *words)
    assert "Invalid: members differ: after transactions" in output
    assert re.search("^durability +valid", output, re.MULTILINE)
    narrower = shlex.split(re.search("narrow: .*kvstore chaos (.*)", output)[1])
    assert "--workloads=requests" in narrower
    report = (tmp_path / "first" / "report.html").read_text()
    assert "--workloads=requests" in report
    assert re.search("members differ: after transactions .*, key .* at revision ", output)
    _, output = chaos(tmp_path / "second", *narrower)
    assert "Invalid: members differ" in output
    assert "narrow:" not in output


def test_the_narrower_command_has_the_password_on_the_terminal_but_not_in_the_report(
    tmp_path, monkeypatch
):
    def finds(scene):
        scene.found("damage is served", "by m0")
        yield scene.counted(1)

    lend(monkeypatch, finds)
    words = ["--faults=finds,pause", "--every-fault", "--seconds=1", "--pause-seconds=0.1"]
    monkeypatch.setattr("jepsen.cli.server_command.NARROW_S", 0.5)
    _, output = chaos_here(tmp_path, *SMALL, *words, "--user=app:s3cret")
    assert re.search("narrow: .*--user=app:s3cret", output)
    report = (tmp_path / "report.html").read_text()
    assert re.search("narrow:</p><pre[^<]*--user=app:PASSWORD", report)
    assert "s3cret" not in report


@pytest.mark.parametrize("is_named", [False, True])
def test_a_valid_run_keeps_data_only_in_a_directory_that_the_user_named(
    is_named, tmp_path, monkeypatch
):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    out = [f"--out={tmp_path / 'run'}"] * is_named
    assert jepsen_here("chaos", *SMALL, "--faults=pause", "--every-fault", "--seconds=1", *out) == 0
    [members] = tmp_path.glob("*/members")
    assert (members / "m0.log").exists()
    assert (members / "m0.etcd").exists() == is_named


def test_a_killed_run_leaves_no_mount_and_no_loop_device(tmp_path):
    if why := power_disk.missing():
        pytest.skip(why)

    def in_use():
        devices = subprocess.check_output(["losetup", "--all"], text=True)
        return (Path("/proc/mounts").read_text() + devices).count(str(tmp_path))

    with start(tmp_path, *SMALL, "--faults=full-disk") as process:
        try:
            wait_until(lambda: in_use() == 3, 60, "the disk is mounted")
        finally:
            process.kill()
    wait_until(lambda: not in_use(), 60, "the disk is removed")
