"""Runs ``kvstore monitor`` beside a test."""

import contextlib
import json
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from kvstore.cluster.processes.launch import wait_until
from tests.dashboard.monitor.shell import WAIT_S, environment


def command(endpoints, *flags):
    urls = endpoints if isinstance(endpoints, str) else ",".join(endpoints)
    return [sys.executable, "-m", "kvstore", "monitor", f"--endpoints={urls}", *flags]


def run(endpoints, *flags):
    words = command(endpoints, *flags)
    return subprocess.run(words, env=environment(), capture_output=True, text=True, timeout=WAIT_S)


class Monitor:
    def __init__(self, process, folder):
        self.process, self._folder = process, folder

    @property
    def output(self):
        return (self._folder / "out").read_text()

    @property
    def errors(self):
        return (self._folder / "err").read_text()

    def records(self, kind):
        whole_lines = self.output.rpartition("\n")[0].splitlines()
        return [each for each in map(json.loads, whole_lines) if each["type"] == kind]

    def wait_for(self, text, times=1):
        def is_printed():
            is_running = self.process.poll() is None
            found = (self.output + self.errors).count(text) >= times
            assert found or is_running, self.errors
            return found

        wait_until(is_printed, WAIT_S, text)

    def stop(self):
        """Press Ctrl-C, and return the totals if they are JSON."""
        self.process.send_signal(signal.SIGINT)
        assert self.process.wait(WAIT_S) == 0, self.errors
        return self.records("totals")[0] if self.output.startswith("{") else None


@contextlib.contextmanager
def monitor(endpoints, *flags, out="json"):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with (folder / "out").open("w") as output, (folder / "err").open("w") as errors:
            words = command(endpoints, "-w", out, *flags)
            process = subprocess.Popen(words, env=environment(), stdout=output, stderr=errors)
        try:
            running = Monitor(process, folder)
            running.wait_for("Monitoring")
            yield running
            assert "Traceback" not in running.errors, running.errors
        finally:
            process.kill()
            process.wait()
