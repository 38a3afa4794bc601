"""Finds the code blocks of a page, and runs them as a reader would."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from kvstore.cli.local_cluster.ports import DEFAULT_BASE_PORT, client_ports
from kvstore.testing.processes import wait_until
from tests.harness.ports import free_base_port

ROOT = Path(__file__).parents[2]
BIN = Path(sys.executable).parent
HANG_S = 300
PRINTS = re.compile(r" +# prints: (.*)")


def blocks(page: str, language: str) -> list[str]:
    """Return a page's code blocks in one language."""
    found = re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert found, f"{page} has no {language} block"
    return found


def cluster_ports(base: int) -> list[int]:
    """Return the client and peer ports of a local cluster."""
    return [port + peer for port in client_ports(3, base) for peer in (0, 1)]


class Terminal:
    """A shell in a directory that make takes for a clone with everything installed."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        for name in ("Makefile", "pyproject.toml", "tests", "docs"):
            (directory / name).symlink_to(ROOT / name)
        (directory / ".venv").mkdir()
        (directory / ".venv/bin").symlink_to(BIN)
        for stamp in ("created", "installed", "installed-test", "installed-clients"):
            (directory / ".venv" / stamp).touch()
        base = free_base_port()
        self._ports = dict(zip(cluster_ports(DEFAULT_BASE_PORT), cluster_ports(base), strict=True))
        self._environment = {
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "ARGS": f"--base-port={base}",
            "ETCDCTL_ENDPOINTS": f"127.0.0.1:{base}",
            "ETCDCTL_DIAL_TIMEOUT": "60s",
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
        }

    def shell(self, script: str) -> None:
        """Run commands. Each must succeed and print what its comment says."""
        outputs = self._run("bash", "-ec", PRINTS.sub(r"; printf '\\0'", script)).split("\0")
        for expected, output in zip(PRINTS.findall(script), outputs[:-1], strict=True):
            assert expected in output

    def python(self, example: str) -> None:
        """Run an example, with pytest if it is a test."""
        (self.directory / "example.py").write_text(self.on_free_ports(example))
        runner = ("-m", "pytest", "--basetemp=tmp") if "def test_" in example else ()
        output = self._run(sys.executable, *runner, "example.py")
        for expected in PRINTS.findall(example):
            assert expected in output

    @contextlib.contextmanager
    def running(self, command: str, ready: str) -> Iterator[None]:
        """Start a command and wait until it prints `ready`. Press Ctrl-C at the end."""
        log = self.directory / "output"
        with log.open("w") as output:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {self.on_free_ports(command)}"],
                cwd=self.directory,
                env=self._environment,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            wait_until(
                lambda: ready in log.read_text() or process.poll() is not None, HANG_S, ready
            )
            assert process.poll() is None, log.read_text()
            yield
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
            process.wait(HANG_S)

    def _run(self, *command: str) -> str:
        done = subprocess.run(
            [self.on_free_ports(word) for word in command],
            cwd=self.directory,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=HANG_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def on_free_ports(self, text: str) -> str:
        """Return `text` with the ports that this terminal uses."""
        return re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(self._ports[int(port[0])]), text)


READY = "ready to serve client"
BUMP = 1_000_000_000
