"""``--kubernetes`` when its programs are missing or broken. `tests/kube` has the real ones."""

import os
import signal

import pytest

from kvstore.cli.local_command import main
from kvstore.cluster.processes.launch import START_S, wait_until
from tests.cli.local_process import local
from tests.harness.chaos import chaos_here


@pytest.fixture
def apiserver(tmp_path, monkeypatch):
    """Installs a shell script as the only program of Kubernetes."""
    monkeypatch.setenv("KUBEBUILDER_ASSETS", str(tmp_path))

    def install(script):
        (tmp_path / "kube-apiserver").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "kube-apiserver").chmod(0o755)

    return install


def test_a_missing_apiserver_is_explained_before_anything_is_written(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("KUBEBUILDER_ASSETS", "/elsewhere")
    assert main(["--kubernetes", f"--data-dir={tmp_path / 'data'}"]) == 1
    said = capsys.readouterr().err
    assert "no kube-apiserver on PATH or in KUBEBUILDER_ASSETS (/elsewhere)" in said
    assert "conda install" in said
    assert list(tmp_path.iterdir()) == []


@pytest.mark.medium
def test_an_apiserver_that_ends_shows_its_log(tmp_path, apiserver):
    apiserver("echo unknown flag; exit 1")
    with local(tmp_path, "--kubernetes", "--size=1", "--no-ui") as running:
        assert running.end() == 1
    assert "kube-apiserver has ended" in running.printed
    assert running.printed.endswith("  unknown flag\n")


@pytest.mark.medium
def test_ctrl_c_ends_an_apiserver_that_is_still_starting(tmp_path, apiserver):
    apiserver("echo $$ > new; mv new pid; exec sleep 600")
    with local(tmp_path, "--kubernetes", "--size=1", "--no-ui", "--data-dir=data") as running:
        wait_until((tmp_path / "pid").exists, 2 * START_S, "kube-apiserver runs")
        running.process.send_signal(signal.SIGINT)
        assert running.end() == 0
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)
    assert (tmp_path / "data/kubeconfig").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--faults=restart-apiserver", "--", "true"], "works only with --kubernetes"),
        (["--kubernetes", "--user=a:b", "--", "true"], "sends no password"),
        (["--faults=refuse-copy", "--", "true"], "works only with --kubernetes"),
        (["--nodes=1", "--", "true"], "--nodes works only with --kubernetes"),
        (["--kubernetes", "--apply=crds", "--", "true"], "--apply: crds: No such file"),
        (["--kubernetes"], "works only with -- COMMAND"),
    ],
)
def test_chaos_refuses_options_that_cannot_work(tmp_path, options, said):
    code, output = chaos_here(tmp_path, *options)
    assert (code, said in output) == (2, True), output
