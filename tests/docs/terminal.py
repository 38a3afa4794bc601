"""Runs the commands of a page as a reader would, except that they use free ports."""

import contextlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from kvstore.cluster.base_port import DEFAULT_BASE_PORT, client_ports
from kvstore.cluster.processes.launch import wait_until
from tests.docs import shells
from tests.docs.pages import OMITTED, ROOT, Block, Command, commands, shows
from tests.harness.ports import free_base_port

BIN = Path(sys.executable).parent
HANG_S = 300
READY = "ready to serve client"
BUMP = 10**12
"""A revision that only a bump by the clock exceeds."""
SERVES = re.compile(f"Ctrl-C stops|{READY}|this member has joined")
"""The last output of a command that goes on running, for which a reader opens another terminal."""
KEEP_STATE = "set -ae; trap 'env -0 >\"$STATE\"' EXIT\n"
"""Lets the next command have this one's variables and directory."""


def cluster_ports(base: int) -> list[int]:
    """Return the client and peer ports of a local cluster."""
    return [port + peer for port in client_ports(3, base) for peer in (0, 1)]


def check(command: Command, printed: str, exit_code: int) -> None:
    """Assert that a command has ended as its page shows."""
    assert shows(command.shown, printed), f"$ {command.text}\n{printed}\nis not\n{command.shown}"
    assert bool(exit_code) == command.fails, f"$ {command.text}\n{printed}\nexit code {exit_code}"


class Terminal(contextlib.ExitStack):
    """A shell in a directory that make takes for a clone with everything installed.

    Its exit presses Ctrl-C on the commands that `follow` has left running.
    """

    def __init__(self, directory: Path, shell: str = "bash") -> None:
        super().__init__()
        self._shell = shell
        self.directory = directory
        for name in ("Makefile", "pyproject.toml", "tests", "docs"):
            (directory / name).symlink_to(ROOT / name)
        (directory / ".venv").mkdir()
        for name in ("bin", "lib", "pyvenv.cfg"):
            (directory / ".venv" / name).symlink_to(BIN.parent / name)
        for stamp in ("created", "installed", "installed-test", "installed-clients"):
            (directory / ".venv" / stamp).touch()
        self._base = free_base_port()
        self._ports = dict(
            zip(cluster_ports(DEFAULT_BASE_PORT), cluster_ports(self._base), strict=True)
        )
        self._logs = 0
        self.environment = {
            "PATH": f"{BIN}:{os.environ['PATH']}",
            "PWD": str(directory),
            "TMPDIR": str(directory),
            "STATE": str(directory / "state"),
            "ETCDCTL_ENDPOINTS": f"127.0.0.1:{self._base}",
            "ETCDCTL_DIAL_TIMEOUT": "60s",
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
        }

    def use_default_timeouts(self) -> None:
        """Drop the long timeouts for a busy machine, which would change a simulated run."""
        del self.environment["ETCDCTL_DIAL_TIMEOUT"], self.environment["ETCDCTL_COMMAND_TIMEOUT"]

    def follow(self, found: Iterable[Block]) -> None:
        """Run each command, save each file whose name is in its first line, and apply each diff."""
        for block in found:
            if block.language == "sh":
                self.shell(block.text)
            elif name := re.match(r"# ([\w.]+)\n", block.text):
                self._saved = Path(self.environment["PWD"], name[1])
                self._saved.write_text(self.on_free_ports(block.text))
            elif block.language == "diff":
                old, new = (line[1:] for line in block.text.splitlines())
                self._saved.write_text(self._saved.read_text().replace(old, new))
            for command in commands(block):
                self.run(command)

    def run(self, command: Command) -> None:
        """Run a command, and compare its output and exit code with the page."""
        if SERVES.search(command.shown):
            self.enter_context(self.running(command))
        else:
            done = self._run(command.text)
            check(command, done.stdout, done.returncode)

    def shell(self, script: str) -> str:
        """Run commands that must succeed, and return their output."""
        done = self._run(script)
        assert done.returncode == 0, done.stdout
        return done.stdout

    @contextlib.contextmanager
    def running(self, command: Command | str, ready: str = "") -> Iterator[None]:
        """Start a command, and wait for the output shown or for `ready`. End with Ctrl-C."""
        if isinstance(command, str):
            command = Command(command, OMITTED + ready)
        self._logs += 1
        log = self.directory / f"output-{self._logs}"
        with log.open("w") as output:
            process = shells.start(
                self._shell,
                f"exec {self.on_free_ports(command.text)}",
                self.environment,
                cwd=self.environment["PWD"],
                stdout=output,
                stderr=output,
            )
        last = OMITTED + command.shown.strip(f"\n{OMITTED}").rpartition("\n")[2] + OMITTED
        try:
            wait_until(
                lambda: shows(last, log.read_text()) or process.poll() is not None, HANG_S, last
            )
            assert process.poll() is None, log.read_text()
            check(command._replace(shown=command.shown + OMITTED), log.read_text(), 0)
            yield
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGINT)
            process.wait(HANG_S)

    def _run(self, script: str) -> subprocess.CompletedProcess[str]:
        done = shells.run(
            self._shell,
            KEEP_STATE + self.on_free_ports(script),
            self.environment,
            cwd=self.environment["PWD"],
            timeout_s=HANG_S,
        )
        variables = (self.directory / "state").read_text().split("\0")[:-1]
        self.environment = dict(variable.split("=", 1) for variable in variables)
        return done

    def on_free_ports(self, text: str) -> str:
        """Return `text` with the ports that this terminal uses."""
        base = f"--base-port={self._base}"
        text = re.sub(
            r"make cluster(?: ARGS=(?:'(.*)'|(\S+)))?", rf"make cluster ARGS='{base} \1\2'", text
        )
        text = text.replace("kvstore local", f"kvstore local {base}")
        return re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(self._ports[int(port[0])]), text)
