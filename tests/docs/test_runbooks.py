"""The runbooks' commands run as printed, except that they use free ports.

`tests/kube/test_runbook.py` adds the real kube-apiserver.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.terminal import BUMP, READY, Terminal, blocks

pytestmark = pytest.mark.long

PORTS = {"m1": 2379, "m2": 22379, "m3": 32379}


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    return Terminal(tmp_path)


def member(name: str, cluster: str = "m1 m2 m3") -> str:
    """Return the command that starts a member."""
    client, peer = (f"http://127.0.0.1:{PORTS[name] + offset}" for offset in (0, 1))
    peers = ",".join(f"{other}=http://127.0.0.1:{PORTS[other] + 1}" for other in cluster.split())
    return (
        f"kvstore server --name {name} --data-dir {name}.etcd --initial-cluster {peers}"
        f" --listen-client-urls {client} --advertise-client-urls {client}"
        f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
    )


def eventually(command: str) -> str:
    return f"until {command}; do sleep 0.2; done"


def test_a_cluster_that_lost_its_quorum_serves_and_grows_again(terminal: Terminal) -> None:
    diagnose, copy, force, check = blocks("docs/backup.md", "sh")[:4]
    with terminal.running(member("m1"), ready=""):
        with terminal.running(member("m2"), ready=""), terminal.running(member("m3"), READY):
            terminal.shell(eventually("kvstore put before kept"))
        terminal.shell(eventually("etcdctl endpoint status -w fields | grep '\"Leader\" : 0'"))
        unhealthy = "kvstore status --dial-timeout=10s --command-timeout=10s && exit 1"
        terminal.shell(diagnose.replace("kvstore status", unhealthy))
    terminal.shell(f"rm -r m2.etcd m3.etcd\n{copy}")

    with terminal.running(force, READY):
        terminal.shell(f"{check}kvstore get before  # prints: kept")

    with terminal.running(member("m1"), READY):
        terminal.shell("etcdctl member add m2 --learner --peer-urls=http://127.0.0.1:22380")
        with terminal.running(f"{member('m2', 'm1 m2')} --initial-cluster-state existing", READY):
            promote = "etcdctl member promote $(etcdctl member list | grep m2, | cut -d, -f1)"
            terminal.shell(eventually(promote))
            terminal.shell("kvstore --endpoints=127.0.0.1:22379 get before  # prints: kept")


def test_a_cluster_goes_back_to_copies_and_the_lost_writes_can_be_read(terminal: Terminal) -> None:
    put_back, rescue = blocks("docs/backup.md", "sh")[4:]

    def serve(script: str) -> None:
        with (
            terminal.running(member("m3"), ready=""),
            terminal.running(member("m1"), ready=""),
            terminal.running(member("m2"), READY),
        ):
            terminal.shell(script)

    on_m3 = "kvstore --endpoints=127.0.0.1:32379 get"
    serve(f"kvstore put k copied; {on_m3} k")
    terminal.shell("for m in m1 m2 m3; do cp -a $m.etcd $m.copy; done")
    serve(f"kvstore put k lost; {on_m3} k")

    copy, _, serve_alone = rescue.replace(":423", ":23").partition("\n")  # m1 is down then
    terminal.shell(f"{put_back}{copy}")

    serve("kvstore get k  # prints: copied")
    with terminal.running(serve_alone, READY):
        terminal.shell("kvstore get k  # prints: lost")


def test_the_restore_for_kubernetes_expires_every_revision_seen(terminal: Terminal) -> None:
    certs, server, back_up, restore = blocks("docs/kubernetes.md", "sh")[-4:]
    exports = "".join(line for line in back_up.splitlines(True) if line.startswith("export"))
    as_apiserver = exports.replace("client-root", "client-apiserver")
    terminal.shell(certs)
    with terminal.running(server, READY):
        terminal.shell(f"{as_apiserver}kvstore put /registry/a saved")
        terminal.shell(back_up)
        terminal.shell(f"{as_apiserver}kvstore put /registry/a lost")

    terminal.shell(restore)

    with terminal.running(server, READY):
        terminal.shell(
            f"{as_apiserver}"
            "kvstore get /registry/a  # prints: saved\n"
            f'kvstore get /registry/a -w json  # prints: "revision":{BUMP + 2}\n'
            "kvstore watch /registry/a --rev 4 2>&1 || true  # prints: has been compacted"
        )
