"""Each test runs a small application in a real host, which finds the cluster in its environment."""

import contextlib
import os
import socket

import pytest

from tests.client.hosts.processes import Server, hosting
from tests.client.packages import python_path
from tests.client.peers import WAIT_S


@pytest.fixture
def other(shared_etcd):
    """A client outside the host."""
    return shared_etcd.client(timeout_s=WAIT_S)


@pytest.fixture
def launch(shared_etcd, tmp_path):
    """Starts Python with these arguments and a folder's packages, until the test ends."""
    with contextlib.ExitStack() as stack:

        def launch(folder, arguments, pass_fds=(), **variables):
            variables["PYTHONPATH"] = python_path(folder)
            variables["HOME"] = str(tmp_path)  # for gunicorn's control socket
            variables["XDG_RUNTIME_DIR"] = str(tmp_path)
            host = hosting(arguments, os.environ | variables, tmp_path / "host.log", pass_fds)
            return stack.enter_context(host)

        yield launch


@pytest.fixture
def serve(launch):
    """Launches a web server. In its arguments, ``{fd}`` stands for a listening socket."""

    def serve(folder, arguments, **variables):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            arguments = [each.format(fd=listener.fileno()) for each in arguments]
            host = launch(folder, arguments, [listener.fileno()], **variables)
            return Server(host, listener.getsockname()[1])

    return serve
