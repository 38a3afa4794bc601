"""A proxy refuses connections exactly when the member behind it would."""

import asyncio
import contextlib
import select
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import free_ports, wait_until
from kvstore.cluster.proxies.links.listener import Listener
from kvstore.cluster.proxies.links.proxy import CLIENTS, Link, Links
from kvstore.system.tcp import reset_on_close
from kvstore.testing import Cluster

HOST = "127.0.0.1"
WAIT_S = 30.0


@pytest.fixture
def links() -> Iterator[Links]:
    with contextlib.closing(Links()) as made:
        yield made


def refuses(port: int) -> bool:
    try:
        socket.create_connection((HOST, port), WAIT_S).close()
    except ConnectionError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def cut(link: Link) -> None:
    link.cut = True


@contextlib.contextmanager
def connected(links: Links) -> Iterator[tuple[int, socket.socket, socket.socket, socket.socket]]:
    """Yield a proxy's port, the server behind it, and both ends of a connection."""
    with socket.create_server((HOST, free_ports(1)[0])) as server:
        port = links.listen((HOST, 0), server.getsockname(), 0, CLIENTS)
        server.accept()[0].close()  # the proxy's probe
        with socket.create_connection((HOST, port), WAIT_S) as near, server.accept()[0] as far:
            far.sendall(b"x")
            assert near.recv(1) == b"x"
            yield port, server, near, far


def test_all_waiting_clients_are_accepted_in_one_iteration() -> None:
    async def first_accepted(stack: contextlib.ExitStack) -> int:
        accepted: list[socket.socket] = []
        listener = Listener((HOST, 0), lambda: True, lambda s: accepted.append(stack.push(s)))
        stack.callback(listener.close)
        for _ in range(50):
            stack.push(socket.create_connection(listener.address, WAIT_S))
        async with asyncio.timeout(WAIT_S):
            while not accepted:
                await asyncio.sleep(0)
        return len(accepted)

    with asyncio.Runner() as runner, contextlib.ExitStack() as stack:
        assert runner.run(first_accepted(stack)) == 50


def test_the_port_follows_an_idle_server_and_stays_reserved(links: Links) -> None:
    target = (HOST, free_ports(1)[0])
    port = links.listen((HOST, 0), target, 0)
    for _ in range(2):
        assert refuses(port)
        if sys.platform == "linux":
            with pytest.raises(OSError, match="in use"):
                socket.create_server((HOST, port))
        with socket.create_server(target):
            wait_until(lambda: not refuses(port), WAIT_S, "the proxy accepts")
        wait_until(lambda: refuses(port), WAIT_S, "the proxy refuses")


@pytest.mark.parametrize("reset", [False, True])
@pytest.mark.parametrize("behind_cut", [False, True])
def test_the_port_refuses_by_the_time_a_connection_ends(
    links: Links, reset: bool, behind_cut: bool
) -> None:
    with connected(links) as (port, server, near, far):
        if behind_cut:
            links.change([(0, CLIENTS)], cut)
        if reset:
            reset_on_close(far)
        server.close()
        far.close()
        if behind_cut:
            links.refresh()
            with socket.create_connection((HOST, port), WAIT_S) as new:
                assert not select.select([near, new], [], [], 0.1)[0]
            links.heal()
        assert near.recv(1) == b""
        assert refuses(port)


def test_a_closed_connection_alone_does_not_close_the_port(links: Links) -> None:
    with connected(links) as (port, _, near, far):
        far.close()
        assert near.recv(1) == b""
        assert not refuses(port)


@pytest.mark.long
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM])
def test_peers_are_refused_unless_all_are_cut_off(tmp_path: Path, how: int) -> None:
    with Cluster(3, tmp_path) as cluster:
        cluster.start()
        member = cluster.members[0]
        port = member.place.advertised_port
        member.signal(how)
        member.wait_exit()
        wait_until(lambda: refuses(port), WAIT_S, "the proxy refuses")
        assert cluster.links is not None
        cluster.links.change([(1, 0)], cut)
        assert refuses(port)
        cluster.links.change([(0, 2)], cut)
        assert not refuses(port)
        cluster.links.heal()
        assert refuses(port)
        cluster.start()
        assert not refuses(port)
