"""A host's processes, and requests to those that serve HTTP."""

import contextlib
import http.client
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from tests.client.peers import WAIT_S, eventually

TTL_S = 600
"""The TTL of the applications' locks. No test waits that long, so a free lock was released."""
WORKERS = 2
PARALLEL_REQUESTS = 8


@dataclass
class Host:
    process: subprocess.Popen
    log: Path

    def output(self):
        return self.log.read_text(errors="replace")

    def wait_for_output(self, text):
        eventually(lambda: text in self.output() or self.process.poll() is not None)
        assert text in self.output()

    def stop(self):
        """Send SIGTERM, and return the exit status."""
        self.process.terminate()
        return self.process.wait(WAIT_S)


@contextlib.contextmanager
def hosting(arguments, environment, log, pass_fds):
    """Run Python in a process group of its own. A failed test shows the output."""
    with (
        log.open("w") as output,
        subprocess.Popen(
            [sys.executable, *arguments],
            env=environment,
            pass_fds=pass_fds,
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=output,
            start_new_session=True,
        ) as process,
    ):
        host = Host(process, log)
        try:
            yield host
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            print(host.output())


@dataclass
class Server:
    host: Host
    port: int

    @contextlib.contextmanager
    def request(self, path):
        """Yield the response, and then disconnect, even if its body has not ended."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)
        with contextlib.closing(connection):
            connection.request("GET", path)
            with connection.getresponse() as response:
                yield response

    def get(self, path):
        """Return the status and the body."""
        with self.request(path) as response:
            return response.status, response.read().decode()

    def wait_for_all_workers(self, path, expected):
        """Ask until each worker has answered with its pid and the expected text."""
        workers = set()

        def ask(pool):
            for status, body in pool.map(self.get, [path] * PARALLEL_REQUESTS):
                assert status == 200, body
                pid, text = body.split(maxsplit=1)
                if text == expected:
                    workers.add(pid)
            return len(workers) == WORKERS

        with ThreadPoolExecutor(PARALLEL_REQUESTS) as pool:
            eventually(lambda: ask(pool))
