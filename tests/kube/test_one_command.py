"""``kvstore local --kubernetes``, the fixture and ``kvstore chaos --kubernetes``."""

import html
import json
import os
import re
import shlex
import signal
import ssl
import subprocess
import sys
import types
import urllib.error
import urllib.request
from contextlib import closing
from pathlib import Path

import pytest

from kvstore.cluster.kubernetes.programs import KUBECTL, require
from kvstore.cluster.processes.launch import free_ports
from kvstore.system import process_table
from kvstore.testing import Cluster, ControlPlane
from tests.cli.local.project import Project
from tests.cli.local_process import local
from tests.clients.install import KUBERNETES
from tests.docs.pages import blocks, command, commands, shows
from tests.harness.chaos import ENVIRONMENT, EXAMPLES, chaos
from tests.kube.control_plane import missing, without_controllers

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

PAGE = "docs/kubernetes.md"


def shell(running, directory, script):
    """Run commands after the printed ``export`` lines, in an empty home."""
    exports = "\n".join(re.findall(r"^  (export .*)", running.printed, re.MULTILINE))
    path = f"{Path(require(KUBECTL)).parent}:{ENVIRONMENT['PATH']}"
    variables = {"PATH": path, "HOME": str(directory / "home"), "ETCDCTL_DIAL_TIMEOUT": "60s"}
    words = ["bash", "-ec", f"{exports}\n{script}"]
    return subprocess.check_output(words, cwd="/", env=variables, encoding="utf-8")


@pytest.mark.long
def test_a_command_and_a_detached_cluster_give_kubectl_a_control_plane(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.environment["PATH"] += f":{Path(require(KUBECTL)).parent}"
        local = "kvstore local --kubernetes --faults --size=1 --base-port=0"
        done = project.shell(f"""
            {local} -- kubectl create configmap kept
            eval "$({local} --detach --env)"
            kubectl get configmap kept -o name
            kvstore local --stop
        """)
    assert done.stdout.splitlines()[:2] == ["configmap/kept created", "configmap/kept"]
    assert done.returncode == 0


def test_the_last_port_is_kept_unless_a_member_is_going_to_listen_on_it(tmp_path):
    with Cluster(1, tmp_path) as cluster:
        assert ControlPlane(cluster).url == ControlPlane(cluster).url
        place = cluster.members[0].place
        for port in (place.client_port, place.peer_port):
            (tmp_path / "kubernetes/port").write_text(f"{port}\n")
            assert not ControlPlane(cluster).url.endswith(f":{port}")


def test_local_serves_kubectl_ends_all_its_programs_and_continues(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("GOGC", "400")
    options = ("--kubernetes", "--no-ui", "--data-dir=my data")
    # Another test could take a port of the first run's own choice before the second run starts.
    (tmp_path / "my data/kubernetes").mkdir(mode=0o700, parents=True)
    (tmp_path / "my data/kubernetes/port").write_text(f"{free_ports(1)[0]}\n")
    with local(tmp_path, *options) as running:
        url = running.read_until(r"Kubernetes runs at (\S+),")[1]
        running.read_until("Ctrl-C")
        assert shows(command(PAGE, "kvstore local").shown + "…", running.printed), running.printed
        for each in commands(*blocks(PAGE, "Read objects")):
            printed = shell(running, tmp_path, each.text)
            assert shows(each.shown, printed), printed
        context = ssl.create_default_context(cafile=tmp_path / "my data/kubernetes/ca.crt")
        with pytest.raises(urllib.error.HTTPError, match="401") as refused:
            urllib.request.urlopen(f"{url}/healthz", context=context, timeout=60)
        refused.value.close()

        programs = {
            pid: Path(f"/proc/{pid}/cmdline").read_text()
            for pid in process_table.descendants(running.process.pid)
        }
        (apiserver,) = (pid for pid, line in programs.items() if "--etcd-servers" in line)
        os.kill(apiserver, signal.SIGKILL)
        running.read_until("kube-apiserver has ended.* kill -USR1")
        running.process.send_signal(signal.SIGUSR1)
        running.read_until("kube-apiserver runs again")
        running.process.send_signal(signal.SIGINT)
        assert running.end() == 0
    assert not [
        pid for pid, line in programs.items() if "kube-" in line and Path(f"/proc/{pid}").exists()
    ]

    for name, value in without_controllers(tmp_path / "assets").items():
        monkeypatch.setenv(name, value)
    with local(tmp_path, *options, "--nodes=2", port=running.port) as again:
        again.read_until("Ctrl-C")
        assert f"{url}, with kube-apiserver.\n" in again.printed
        assert "on 2 simulated nodes; no container runs" in again.printed
        assert shell(running, tmp_path, "kubectl get nodes").count(" Ready ") == 2
        script = "kubectl get deployment web -o jsonpath={.spec.replicas}"
        assert shell(running, tmp_path, script) == "7"
    assert not (tmp_path / "home").exists()


@pytest.fixture
def imported_client(tmp_path, monkeypatch):
    """A client library that has read KUBECONFIG before the test."""
    for name, value in without_controllers(tmp_path / "assets").items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    module = types.ModuleType("kubernetes.config.kube_config")
    module.KUBE_CONFIG_DEFAULT_LOCATION = "~/.kube/config"
    monkeypatch.setitem(sys.modules, module.__name__, module)
    return module


@pytest.mark.control_plane(nodes=1)
def test_the_fixture_loses_answers_on_both_sides(imported_client, control_plane, monkeypatch):
    assert "KUBERNETES_SERVICE_HOST" not in os.environ
    assert os.environ["KUBECONFIG"] == str(control_plane.kubeconfig)
    assert os.environ["KUBECONFIG"] == imported_client.KUBE_CONFIG_DEFAULT_LOCATION
    monkeypatch.setenv("PATH", os.path.dirname(require(KUBECTL)), prepend=os.pathsep)
    manual = {}
    exec(blocks(PAGE, "In pytest")[0].text, manual)
    manual["test_a_write_that_fails_may_have_been_applied"](control_plane)
    beneath = control_plane.etcd.lose_answer(prefix="/registry/secrets/default/a", count=1)
    with beneath, pytest.raises(AssertionError, match="timed out"):
        control_plane.kubectl("create", "secret", "generic", "a")
    control_plane.kill_apiserver()
    control_plane.start()
    assert control_plane.kubectl("get", "secrets,nodes", "-oname") == "secret/a\nnode/node-1\n"
    control_plane.kubectl("run", "once", "--image=nginx")
    pod = json.loads(control_plane.kubectl("get", "pod", "once", "-o", "json"))
    assert pod["status"]["phase"] == "Pending"


def controller(tmp_path, twin, *options):
    if not KUBERNETES.exists():
        pytest.skip("the Python client of Kubernetes is not installed: make tools")
    variables = without_controllers(tmp_path / "assets") | {"PYTHONPATH": str(KUBERNETES)}
    *options, seconds = options
    program = (sys.executable, EXAMPLES / f"controller_{twin}.py", seconds)
    words = ("--kubernetes", "--seed=1", "--timeout=120", *options, "--", *program)
    return chaos(tmp_path / "out", *words, env=os.environ | variables)


def test_chaos_finds_the_second_child_after_a_lost_answer(tmp_path):
    code, output = controller(tmp_path, "bug", "--faults=lose-answer", "--seconds=180", 200)
    assert code == 1, output
    assert re.search(r"order-\w+ has \d receipts", output)
    assert "Faults that had touched it: lose-answer" in output
    report = html.unescape((tmp_path / "out/report.html").read_text())
    for expected in (
        "/api/v1/namespaces/default/configmaps",
        "kind: ConfigMap",
        "(hidden) → (hidden)",
    ):
        assert expected in report
    assert '"new" → "done"' not in report
    assert re.search(r"→ (50\d|UNAVAILABLE).* but applied as revision \d+, hit by lose", report)


def test_the_twin_passes_lost_answers_and_a_restart_of_the_apiserver(tmp_path):
    """One copy writes throughout, so no fault can pass while a new one is still importing."""
    faults = ("--faults=lose-answer,restart-apiserver", "--fault-seconds=5")
    faults += ("--steps=lose-answer@1,restart-apiserver@2",)
    check = shlex.join([sys.executable, str(EXAMPLES / "controller_fixed.py"), "3"])
    code, output = controller(tmp_path, "fixed", *faults, "--service", f"--check={check}", 600)
    assert code == 0, output
    assert "under 2 faults of 2 kinds" in output, output
    assert "The check failed" not in output
    assert "omits" not in output


def test_a_refused_patch_leaves_no_value_of_a_secret_in_the_report(tmp_path):
    (patch := tmp_path / "patch.json").write_text('{"stringData": {"pin": 7351900046}}')
    script = f"""kubectl() {{ {require(KUBECTL)} "$@" >/dev/null 2>&1; }}
        kubectl create secret generic db; kubectl get secrets -l pin=$(tr -cd 0-9 <{patch})
        kubectl patch secret db --patch-file {patch}"""
    words = ("--kubernetes", "--steps=none", "--timeout=120", "--", "bash", "-c", script)
    variables = os.environ | without_controllers(tmp_path / "assets")
    code, output = chaos(tmp_path / "out", *words, env=variables)
    assert code == 1, output
    for name in ("report.html", "recording.jsonl"):
        text = (tmp_path / "out" / name).read_text()
        assert ("secrets/db" in text, "7351900046" in text) == (True, False)
