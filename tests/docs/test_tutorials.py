"""The tutorials' commands and examples run as printed, except that they use free ports.

A comment ``# prints: TEXT`` in a page states part of a command's output.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.cli.local import DEFAULT_BASE_PORT, client_ports
from kvstore.testing.processes import free_ports, wait_until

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
        free = set(free_ports(50))
        base = next(port for port in free if free.issuperset(cluster_ports(port)))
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


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    return Terminal(tmp_path)


def test_the_readme_works(terminal: Terminal) -> None:
    start, *commands, _chaos = blocks("README.md", "sh")
    with terminal.running(start.splitlines()[0], ready="Ctrl-C stops"):
        terminal.shell("".join(commands))
        for example in blocks("README.md", "python"):
            terminal.python(example)


@pytest.mark.long
def test_the_readmes_chaos_command_writes_a_report(terminal: Terminal) -> None:
    """The run is cut short by naming the fault."""
    command = blocks("README.md", "sh")[-1].strip().replace(" -- ", " --faults lose-answer -- ")
    terminal.shell(f"TMPDIR=. {command} || [ $? = 1 ]")
    [report] = terminal.directory.glob("chaos-*/report.html")
    assert "but the balance is" in report.read_text()


@pytest.mark.long
def test_the_commands_for_chaos_work(terminal: Terminal) -> None:
    """The faults are named, so that the outcome does not depend on the seed."""
    script = "".join(blocks("docs/chaos.md", "sh")).replace("_bug.sh", "_bug.sh || [ $? = 1 ]")
    terminal.shell(script.replace("kvstore chaos", "TMPDIR=. kvstore chaos --faults=lose-answer"))


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_the_commands_for_a_local_cluster_work(terminal: Terminal) -> None:
    *plain, with_faults = blocks("docs/local-cluster.md", "sh")
    with terminal.running("make cluster", ready="Ctrl-C stops"):
        terminal.shell("".join(plain))
    with terminal.running('make cluster ARGS="$ARGS --faults"', ready="Ctrl-C stops"):
        terminal.shell(with_faults)


@pytest.mark.long
def test_the_commands_for_the_dashboard_work(terminal: Terminal) -> None:
    ui, status = blocks("docs/dashboard.md", "sh")
    with terminal.running("make cluster", ready="Dashboard: http"):
        terminal.shell(status)
        with terminal.running(ui, ready="It can change keys"):
            pass


@pytest.mark.long
def test_the_python_examples_work(terminal: Terminal) -> None:
    with terminal.running("make cluster", ready="Ctrl-C stops"):
        for example in blocks("docs/python.md", "python"):
            terminal.python(example)


@pytest.mark.long
def test_the_command_for_one_member_starts_it(terminal: Terminal) -> None:
    with terminal.running(blocks("docs/operating.md", "sh")[0], ready="ready to serve client"):
        terminal.shell("etcdctl member list  # prints: started, m1")


@pytest.mark.long
def test_the_examples_of_the_fixture_reference_work(terminal: Terminal) -> None:
    for example in blocks("docs/reference/fixtures.md", "python"):
        terminal.python(example)


@pytest.mark.parametrize("script", ["false\ntrue", "echo a  # prints: a\necho b  # prints: a"])
def test_a_failed_command_or_wrong_output_is_noticed(terminal: Terminal, script: str) -> None:
    with pytest.raises(AssertionError):
        terminal.shell(script)
