"""The Kubernetes runbook, with the real kube-apiserver. Opt-in like `test_apiserver`."""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore.testing import Cluster
from tests.docs.pages import blocks, command
from tests.docs.terminal import BUMP, Terminal
from tests.kube.control_plane import ControlPlane, missing

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

PAGE = "docs/kubernetes.md"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"


@contextmanager
def running_apiserver(terminal: Terminal, printed: str, folder: Path) -> Iterator[ControlPlane]:
    """Run it with the printed flags, which alone say how to reach the store."""
    flags = shlex.split(
        terminal.on_free_ports(printed).replace("=certs/", f"={terminal.directory}/certs/")
    )
    with Cluster(1, folder, links=False) as unused, ControlPlane(unused, store=flags) as control:
        control.start()
        yield control


def create(control: ControlPlane, name: str) -> int:
    """Create a ConfigMap; return its resource version."""
    version = "jsonpath={.metadata.resourceVersion}"
    return int(control.kubectl("create", "configmap", name, "-o", version))


def test_kubernetes_returns_to_its_backup_and_expires_later_versions(tmp_path: Path) -> None:
    terminal = Terminal(tmp_path)
    server = command(PAGE, "kvstore server")
    apiserver = blocks(PAGE, "Run your own kube-apiserver")[-1].text
    terminal.run(command(PAGE, "kvstore certs"))
    with (
        terminal.running(server),
        running_apiserver(terminal, apiserver, tmp_path / "before") as control,
    ):
        create(control, "saved")
        terminal.follow(blocks(PAGE, "Back up"))
        last_seen = create(control, "lost")

    for folder in ("restored", "restored-again"):
        terminal.follow(blocks(PAGE, "Restore"))
        with (
            terminal.running(server),
            running_apiserver(terminal, apiserver, tmp_path / folder) as control,
        ):
            assert control.kubectl("get", "configmaps", "-o", "name").split() == ["configmap/saved"]
            new = create(control, "new")
            assert new > max(last_seen, BUMP)
            watch = f"{CONFIG_MAPS}?watch=1&timeoutSeconds=10&resourceVersion={last_seen}"
            assert '"reason":"Expired"' in control.kubectl("get", "--raw", watch)
            last_seen = new
