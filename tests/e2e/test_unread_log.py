"""A real member serves and stops whether or not anybody reads its log."""

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
import urllib.request

import pytest

from kvstore.client import Client, Unavailable
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import free_ports, wait_until

pytestmark = pytest.mark.medium

WAIT_S = 60.0
SERVER = """
import signal, sys
from kvstore.cli.main import main
from kvstore.server.node.member import Member
from kvstore.server.observability import queued_writer

def break_the_core(*_):
    Member.process_ready = lambda self: 1 / 0

signal.signal(signal.SIGUSR1, break_the_core)
queued_writer.MAX_QUEUED_BYTES = 2000
sys.exit(main())
"""


def fill(descriptor):
    """Write until nothing more fits. The member's copy of the descriptor stays blocking."""
    writable = select.poll()
    writable.register(descriptor, select.POLLOUT)
    while writable.poll(0):
        os.write(descriptor, b"\n" * select.PIPE_BUF)


class Unread:
    """A member whose log goes to a pipe that is full from the start."""

    def __init__(self, stack, folder, flags, output):
        client_url, peer_url = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        self.url, self.log = client_url, b""
        self.reader, writer = output
        stack.callback(os.close, self.reader)
        fill(writer)
        command = [
            sys.executable,
            "-c",
            SERVER,
            "server",
            f"--data-dir={folder}/data",
            f"--listen-client-urls={client_url}",
            f"--advertise-client-urls={client_url}",
            f"--listen-peer-urls={peer_url}",
            *flags,
        ]
        self.process = subprocess.Popen(
            command, stdout=writer, stderr=writer, env=child_environment()
        )
        os.close(writer)
        stack.callback(self.process.wait)
        stack.callback(self.process.kill)
        self.client = stack.enter_context(Client(client_url, timeout_s=WAIT_S))
        wait_until(self._serves, WAIT_S, "the member serves")

    def _serves(self):
        with contextlib.suppress(Unavailable):
            return self.client.put("key", "value")

    def log_much(self):
        for _ in range(20):
            self.client.compact(self.client.put("key", "value").header.revision)

    def dropped(self):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{self.url}/metrics", timeout=WAIT_S) as page:
            lines = page.read().decode().splitlines()
        [line] = [each for each in lines if each.startswith("kvstore_log_lines_dropped_total ")]
        return int(float(line.split()[1]))

    def read_until(self, text):
        deadline = time.monotonic() + WAIT_S
        while text not in self.log.rpartition(b"\n")[0]:
            assert select.select([self.reader], [], [], max(0, deadline - time.monotonic()))[0]
            data = os.read(self.reader, 1 << 16)
            assert data, self.log.strip()
            self.log += data
        return [json.loads(line) for line in self.log.split(b"\n")[:-1] if line]


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda *flags, output=None: Unread(stack, tmp_path, flags, output or os.pipe())


@pytest.mark.parametrize(
    "flags",
    [
        ("--log-level=debug",),
        ("--log-outputs=stdout",),
        ("--log-outputs=/dev/stderr", "--enable-log-rotation"),
    ],
    ids=" ".join,
)
def test_a_member_serves_and_obeys_sigterm_while_its_log_pipe_is_full(start, flags):
    member = start(*flags)

    member.log_much()

    assert member.dropped() > 0
    member.process.terminate()
    assert member.process.wait(WAIT_S) == 0


def test_a_member_serves_while_its_log_socket_is_full(start):
    member = start(output=[end.detach() for end in socket.socketpair()])

    member.log_much()

    assert member.client.value("key") == "value"


def test_a_reader_that_returns_learns_the_loss_and_gets_the_last_line_of_a_fatal_error(start):
    member = start()
    member.log_much()

    lines = member.read_until(b"dropped log lines")
    assert 0 < sum(line.get("dropped", 0) for line in lines) <= member.dropped()
    member.process.send_signal(signal.SIGUSR1)

    assert member.process.wait(WAIT_S) == 1
    last = member.read_until(b"fatal: division by zero")[-1]
    assert last["level"] == "fatal"


def test_a_fatal_error_ends_a_member_whose_log_pipe_is_full(start):
    member = start()
    member.log_much()

    member.process.send_signal(signal.SIGUSR1)

    assert member.process.wait(WAIT_S) == 1


CRASH = """
import atexit, sys
from kvstore.server.config.config import Config
from kvstore.server.observability import queued_writer
from kvstore.server.observability.log import setup_logging

queued_writer.DRAIN_S = 60.0
setup_logging(Config(log_outputs=(sys.argv[1],)))
atexit.register(print, "exiting", flush=True)
raise RuntimeError("the cause")
"""


def test_a_crash_reaches_a_late_reader_of_standard_error_while_the_log_goes_to_a_file(tmp_path):
    reader, writer = os.pipe()
    fill(writer)
    command = [sys.executable, "-c", CRASH, tmp_path / "log"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=writer) as process:
        os.close(writer)
        with open(reader, "rb") as errors:
            assert process.stdout.readline() == b"exiting\n"
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(0.5)
            assert errors.read().endswith(b"RuntimeError: the cause\n")
