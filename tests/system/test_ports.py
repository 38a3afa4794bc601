"""Probing a port tells whether it is free, and leaves it so."""

import contextlib
import socket

import pytest

from kvstore.cluster.processes.launch import free_ports
from kvstore.system.ports import require_free
from tests.harness.linux import only_on_linux

HOST = "127.0.0.1"


def test_a_port_with_a_listener_is_not_free():
    (port,) = free_ports(1)
    with socket.create_server((HOST, port)), pytest.raises(OSError, match="in use"):
        require_free(HOST, port)


@only_on_linux("binding beside a socket that is merely bound")
def test_a_server_can_take_the_port_while_a_starting_child_holds_a_copy_of_the_probe(monkeypatch):
    (port,) = free_ports(1)
    bind = socket.socket.bind
    with contextlib.ExitStack() as copies:

        def bind_and_copy(probe, address):
            bind(probe, address)
            copies.enter_context(probe.dup())

        with monkeypatch.context() as patch:
            patch.setattr(socket.socket, "bind", bind_and_copy)
            require_free(HOST, port)
        with socket.create_server((HOST, port)) as server:
            assert server.getsockname() == (HOST, port)
