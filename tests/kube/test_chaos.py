"""``kvstore chaos --kubernetes`` judges the program by its own requests."""

import html
import re
import shlex
import sys
from pathlib import Path

import pytest

from kvstore.cluster.kubernetes.programs import KUBECTL, require
from tests.harness.chaos import ENVIRONMENT, chaos
from tests.kube.control_plane import missing, without_controllers

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

PROGRAM = (sys.executable, Path(__file__).with_name("controllers.py"))
WIDGETS = Path(__file__).parents[1] / "detection" / "operators" / "widgets.yaml"


def run(tmp_path, *words):
    variables = ENVIRONMENT | without_controllers(tmp_path / "assets")
    return chaos(tmp_path / "out", "--kubernetes", "--size=1", "--seed=1", *words, env=variables)


def test_the_checks_find_a_watch_that_is_stuck_and_one_that_skips_events(tmp_path):
    options = ("--strict", "--copies=4", "--steps=compact-watch@1", "--pause-seconds=5")
    options += ("--fault-seconds=4", "--patience=4")  # so all are certain at the first verdict
    code, output = run(tmp_path, *options, "--", *PROGRAM, "watchers")
    assert code == 1, output
    assert "watch-abandoned after compact-watch" in output
    assert re.search(r'error no-recovery: A watch .* by copy 1 .* "410 Gone"', output)
    findings = re.findall(r"^(\w+ [\w-]+): The watch of (copy \d) (.*)", output, re.MULTILINE)
    assert [each[:2] for each in findings] == [
        ("error watch-abandoned", "copy 1"),
        ("error watch-gap", "copy 2"),
    ]
    assert "only asked for compacted revisions" in findings[0][2]
    assert "like it" not in output
    report = html.unescape((tmp_path / "out/report.html").read_text())
    assert re.search(r"configmaps from revision \d+ on kube-apiserver → 410 Gone", report)


def test_a_leader_that_exits_after_losing_its_lease_is_started_again(tmp_path):
    steps = "--steps=cut-copy@1,refuse-copy@2,rollback@3"
    check = shlex.join([require(KUBECTL), "get", "crd/widgets.example.test", "node/node-2"])
    get = shlex.join([sys.executable, "-m", "kvstore", "get", "a"])
    check += f" && {get} && unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY && {get}"
    options = (
        steps,
        f"--apply={WIDGETS}",
        "--nodes=2",
        "--service",
        f"--check={check}",
        "--timeout=90",
    )
    code, output = run(tmp_path, *options, "--", *PROGRAM, "leader")
    assert code == 0, output
    assert "canceled the watch" not in output
    assert "under 3 faults of 3 kinds" in output
    assert "cut-copy program past its Lease of 9 s" in output
    assert output.count("was started again. Its last line was: the Lease is lost") >= 2


def test_faults_that_only_kube_apiserver_has_felt_prove_nothing(tmp_path):
    options = (
        "--faults=etcd-compact-watch,etcd-silence-watch",
        "--steps=etcd-compact-watch@1,etcd-silence-watch@2",
    )
    code, output = run(tmp_path, *options, "--fault-seconds=0.2", "--", *PROGRAM, "sleeper")
    assert (code, "no fault touched it" in output) == (3, True), output
    assert "changed no object during the faults" in output
