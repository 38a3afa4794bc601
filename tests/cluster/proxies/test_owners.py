"""Which member opened a connection: one look at the kernel's tables answers all who ask."""

import asyncio
import os
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvstore.cluster.proxies.links.owners import OUTSIDE, Owners
from tests.harness.linux import only_on_linux

CONNECTIONS = 100


@only_on_linux("finding a socket's owner")
def test_connections_that_come_together_are_looked_up_together() -> None:
    """After a restart all members dial, and again if that takes long. One look for each connection
    kept the proxies busy for good on a loaded machine."""

    async def search(addresses: list[tuple[str, int]]) -> tuple[list[int], int]:
        owners = Owners()
        owners.pids = {7: os.getpid()}
        return list(await asyncio.gather(*map(owners.find, addresses))), owners.readings

    with ExitStack() as opened:
        server = opened.enter_context(socket.create_server(("127.0.0.1", 0), backlog=CONNECTIONS))
        dialed = [
            opened.enter_context(socket.create_connection(server.getsockname()))
            for _ in range(CONNECTIONS)
        ]
        found, readings = asyncio.run(search([one.getsockname() for one in dialed]))
    assert found == [7] * CONNECTIONS
    assert readings < CONNECTIONS / 10


def test_a_socket_of_no_member_is_from_outside() -> None:
    async def search() -> int:
        return await Owners().find(("127.0.0.1", 1))

    assert asyncio.run(search()) == OUTSIDE


@pytest.mark.medium
def test_a_member_owns_the_sockets_of_its_descendants() -> None:
    dial = "import socket, sys; socket.create_connection(('127.0.0.1', sys.argv[1])).recv(1)"
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        command = [sys.executable, "-c", dial, str(server.getsockname()[1])]
        with subprocess.Popen(["sh", "-c", '"$@"; exit', "sh", *command]) as wrapper:
            connection, address = server.accept()
            with connection:
                owners = Owners()
                owners.pids = {1: os.getpid(), 2: wrapper.pid}
                assert asyncio.run(owners.find(address)) == 2
