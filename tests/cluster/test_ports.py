"""Ports for servers of tests that run at the same time."""

import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest

from kvstore.cli import ui
from kvstore.cli.local import dashboard
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.ports import check_ports
from kvstore.cluster.base_port import client_ports
from kvstore.cluster.kubernetes import control_plane
from kvstore.cluster.processes.launch import PORTS_OF_A_PROCESS, free_ports
from tests.harness.ports import free_base_port

TAKE = (
    "from kvstore.cluster.processes.launch import free_ports; print(*free_ports(200), flush=True)"
)


@pytest.mark.medium
def test_processes_that_live_at_the_same_time_never_get_the_same_port() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", f"{TAKE}; input()"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as other:
        assert other.stdout is not None
        theirs = {int(port) for port in other.stdout.readline().split()}
        ours = set(free_ports(200))
        assert len(theirs) == len(ours) == 200
        assert not theirs & ours
        other.communicate(b"\n")


def test_a_port_is_not_handed_out_again_soon() -> None:
    """The member it was for may be down and come back."""
    first, second = free_ports(100), free_ports(100)
    assert not set(first) & set(second)


def test_the_ports_of_a_local_cluster_never_reach_into_the_share_of_another_process() -> None:
    """Not even when the ports that were handed out before end near the share's end."""
    for gap in range(1, 30):
        [port] = free_ports(1)
        for _ in range((-port - gap) % PORTS_OF_A_PROCESS):
            free_ports(1)
        last_peer_port = client_ports(3, free_base_port())[-1] + 1
        assert last_peer_port // PORTS_OF_A_PROCESS == port // PORTS_OF_A_PROCESS


@pytest.fixture
def wildcard_port(monkeypatch):
    """Imitate a listener on macOS's 0.0.0.0: it answers, yet SO_REUSEADDR can bind its port."""
    [port] = free_ports(1)
    bind = socket.socket.bind

    def bind_beside(self, address):
        if address[1] != port or not self.getsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR):
            bind(self, address)

    with socket.create_server(("127.0.0.1", port)):
        monkeypatch.setattr(socket.socket, "bind", bind_beside)
        yield port


def test_a_port_with_a_listener_on_all_addresses_is_never_chosen(wildcard_port, tmp_path):
    assert all(free_ports(1) != [wildcard_port] for _ in range(PORTS_OF_A_PROCESS))
    (tmp_path / "port").write_text(str(wildcard_port))
    chosen = control_plane._port(tmp_path / "port", SimpleNamespace(members=[]))
    assert chosen == int((tmp_path / "port").read_text()) != wildcard_port


def test_a_port_with_a_listener_on_all_addresses_is_refused(wildcard_port):
    with pytest.raises(LocalError, match="another program listens there"):
        check_ports([wildcard_port])
    with pytest.raises(OSError, match="already in use"):
        ui._listen(wildcard_port)
    with pytest.raises(OSError, match="already in use"):
        dashboard._listen(SimpleNamespace(members=[]), wildcard_port)


def test_the_closed_connections_of_an_earlier_run_do_not_take_a_port():
    address = ("127.0.0.1", free_base_port())
    with socket.create_server(address) as server, socket.create_connection(address):
        server.accept()[0].close()
    check_ports([address[1]])
