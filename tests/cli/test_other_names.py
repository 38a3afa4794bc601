"""Under the name etcdctl or etcd, ``kvstore`` passes for that program."""

import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from kvstore.api.version import VERSION
from kvstore.system import needs_linux
from kvstore.testing.launch.processes import wait_until
from tests.client.peers import etcd_binary
from tests.docs.pages import ROOT
from tests.harness.cluster import Cluster

KVSTORE = Path(sys.executable).with_name("kvstore")


def link(folder, name):
    (folder / name).symlink_to(KVSTORE)
    return folder / name


def run(program, line, cluster=None):
    variables = {
        "ETCDCTL_API": "3",
        "ETCDCTL_DIAL_TIMEOUT": "60s",
        "ETCDCTL_COMMAND_TIMEOUT": "60s",
    }
    command = [program, *shlex.split(line)]
    if cluster is not None:
        command.insert(1, f"--endpoints={cluster.endpoints[0]}")
    return subprocess.run(
        command, env=os.environ | variables, input="", capture_output=True, text=True, timeout=120
    )


@pytest.fixture(scope="module")
def single(tmp_path_factory):
    with Cluster(1, tmp_path_factory.mktemp("single")) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def etcdctl(tmp_path):
    return link(tmp_path, "etcdctl")


@pytest.mark.medium
@pytest.mark.parametrize(
    "line",
    [
        "",
        "--help",
        "help",
        "help put",
        "version",
        "put other-names value",
        "-w json member list",
        "endpoint health",
        "get",
        "lease revoke 1",
        "cluster-health",
        "--version",
        "--name=a",
        "get a --nope",
        "get a --limit=x",
    ],
)
def test_etcdctl_has_the_exit_code_and_the_streams_of_the_real_one(etcdctl, single, line):
    ours, real = (run(program, line, single) for program in (etcdctl, etcd_binary("etcdctl")))
    assert ours.returncode == real.returncode, ours.stderr
    if real.returncode:
        assert ours.stderr and not ours.stdout
    else:
        assert ours.stdout and not ours.stderr


@pytest.mark.medium
def test_etcdctl_prints_its_version_in_the_form_of_the_real_one(etcdctl):
    ours, real = (run(program, "version").stdout for program in (etcdctl, etcd_binary("etcdctl")))
    assert re.sub(r"\d+", "N", ours) == re.sub(r"\d+", "N", real)
    assert VERSION in ours


@pytest.mark.medium
@pytest.mark.parametrize("line", ["check perf", "--user a:b make-mirror c", "downgrade cancel"])
def test_etcdctl_says_that_it_lacks_a_command_of_the_real_one(etcdctl, line):
    done = run(etcdctl, line)
    assert done.returncode == 1
    assert "this etcdctl is kvstore, which lacks" in done.stderr


@pytest.mark.medium
def test_etcdctl_passes_on_the_exit_code_of_a_command_under_a_lock(etcdctl, single):
    assert run(etcdctl, "lock other-names-lock -- sh -c 'exit 2'", single).returncode == 2


@pytest.mark.medium
def test_etcdctl_completes_its_own_name(etcdctl):
    assert re.search(r"(?m)^complete .* etcdctl$", run(etcdctl, "completion bash").stdout)


def test_pip_installs_no_script_that_would_hide_a_program_of_etcd():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert list(project["scripts"]) == ["kvstore"]


@pytest.mark.medium
@pytest.mark.skipif(bool(needs_linux("")), reason=needs_linux("renaming a process"))
@pytest.mark.parametrize("name", ["etcd", "kvstore"])
def test_only_a_member_started_as_etcd_has_a_command_line_that_begins_so(tmp_path, name):
    path = link(tmp_path, name)
    with Cluster(1, tmp_path, [str(path)]) as cluster:
        cluster.start()
        process = Path("/proc", str(cluster.members[0].process.pid))
        first, second, *flags = (process / "cmdline").read_text().split("\0")
        assert (first == "etcd") == (name == "etcd")
        assert second == str(path)
        assert any(flag.startswith("--data-dir") for flag in flags)
        assert (process / "comm").read_text() == f"{name}\n"


@pytest.mark.medium
def test_a_restarted_member_logs_the_line_that_bitnami_waits_for(tmp_path):
    line = "established TCP streaming connection with remote peer"
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        cluster.stop(2)
        log = cluster.members[2].log_path
        log.write_text("")
        cluster.launch(2)
        assert wait_until(lambda: line in log.read_text(), 60, line)
