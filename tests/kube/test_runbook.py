"""The Kubernetes runbook, with the real kube-apiserver. Opt-in like `test_apiserver`."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore.client import Tls
from tests.docs.terminal import BUMP, READY, Terminal, blocks
from tests.kube.control_plane import ControlPlane, Program, missing

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


@contextmanager
def running_apiserver(terminal: Terminal, printed: str, folder: Path) -> Iterator[ControlPlane]:
    """Run the printed command, which alone says how to reach the store."""
    folder.mkdir()
    with ControlPlane(folder, [], Tls("", "", "")) as control:
        program, *flags = control.apiserver.command
        others = shlex.join(flag for flag in flags if not flag.startswith("--etcd-"))
        line = terminal.on_free_ports(printed).replace("$OTHER_FLAGS", others)
        line = line.replace("kube-apiserver", shlex.quote(program), 1)
        script = f"cd {shlex.quote(str(terminal.directory))}; exec {line}"
        control.apiserver = Program("kube-apiserver", ["bash", "-c", script], folder / "log")
        control.start_apiserver()
        yield control


def create(control: ControlPlane, name: str) -> int:
    """Create a ConfigMap; return its resource version."""
    version = "jsonpath={.metadata.resourceVersion}"
    return int(control.kubectl("create", "configmap", name, "-o", version))


def test_kubernetes_returns_to_its_backup_and_expires_later_versions(tmp_path: Path) -> None:
    terminal = Terminal(tmp_path)
    certs, server, apiserver, back_up, restore = blocks("docs/kubernetes.md", "sh")
    terminal.shell(certs)
    with (
        terminal.running(server, READY),
        running_apiserver(terminal, apiserver, tmp_path / "before") as control,
    ):
        create(control, "saved")
        terminal.shell(back_up)
        last_seen = create(control, "lost")

    terminal.shell(restore)

    with (
        terminal.running(server, READY),
        running_apiserver(terminal, apiserver, tmp_path / "after") as control,
    ):
        assert control.kubectl("get", "configmaps", "-o", "name").split() == ["configmap/saved"]
        assert create(control, "new") > BUMP
        watch = f"{CONFIG_MAPS}?watch=1&timeoutSeconds=10&resourceVersion={last_seen}"
        assert '"reason":"Expired"' in control.kubectl("get", "--raw", watch)
