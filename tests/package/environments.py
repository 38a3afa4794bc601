"""Build the package, install it outside the checkout, and run programs there."""

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from packaging.requirements import Requirement

from kvstore.cluster.processes.launch import wait_until
from tests.harness.process_groups import end

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")
UV = (sys.executable, "-m", "uv", "pip", "install", "--compile-bytecode", "--link-mode=copy")
"""It copies, as making links read-only would change its cache."""
LIMIT_S = 600
NOBODY = 65534
UNPRIVILEGED: dict[str, Any] = (
    {"user": NOBODY, "group": NOBODY, "extra_groups": ()} if os.geteuid() == 0 else {}
)
"""Arguments of `subprocess.Popen` for a process without root's privileges."""


def run(*command: str | Path, cwd: Path | None = None) -> str:
    """Run a tool as the current user and return its output."""
    # With the checkout on its path, pip would take the package for installed.
    env = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    done = subprocess.run(
        command, cwd=cwd, env=env, umask=0o022, capture_output=True, text=True, timeout=LIMIT_S
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def floors() -> list[str]:
    """Return each dependency, pinned to its declared lower bound."""
    pins = []
    for requirement in map(Requirement, PROJECT["project"]["dependencies"]):
        bounds = [bound.version for bound in requirement.specifier if bound.operator == ">="]
        assert bounds, f"{requirement} has no lower bound"
        marker = f"; {requirement.marker}" if requirement.marker else ""
        pins.append(f"{requirement.name}=={bounds[0]}{marker}")
    return pins


def copy_source(target: Path) -> Path:
    """Copy the files that git does not ignore, so that nothing of an earlier build is packed."""
    names = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT)
    for name in names.split("\0"):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)
    return target


def build_wheel(directory: Path) -> Path:
    run(*PIP, "wheel", "--no-deps", "--wheel-dir", directory, copy_source(directory / "source"))
    (wheel,) = directory.glob("*.whl")
    return wheel


def find_python(version: str = PYTHON_VERSION) -> str:
    """Return a Python that an unprivileged user can run, or skip the test."""
    for directory in (Path(sys.base_prefix, "bin"), *os.get_exec_path()):
        python = os.path.realpath(Path(directory, f"python{version}"))
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            subprocess.run([python, "-c", ""], capture_output=True, check=True, **UNPRIVILEGED)
            return python
    pytest.skip(f"PATH has no python{version} that an unprivileged user can run")


class Environment:
    """A virtual environment, and an unprivileged user who cannot write to it.

    Attributes:
        home: the user's working directory.
        variables: all of the user's environment variables.
        history: the command lines that the user has run.
    """

    def __init__(self, directory: Path, python: str) -> None:
        self.prefix, self.home = directory / "venv", directory / "home"
        self.python = self.prefix / "bin/python"
        self.history: list[str] = []
        self.variables = {
            "PATH": f"{self.prefix}/bin:{os.defpath}",
            "HOME": str(self.home),
            "TMPDIR": str(self.home),
            "PYTHONWARNINGS": "error",
        }
        run(python, "-m", "venv", "--without-pip", self.prefix)
        self.home.mkdir()
        if UNPRIVILEGED:
            os.chown(self.home, NOBODY, NOBODY)

    def install(self, *requirements: str | Path, pip: bool = False) -> None:
        """Install with uv, which takes a quarter of the time, unless `pip` is set."""
        run("chmod", "-R", "u+w", self.prefix)
        if not pip:
            try:
                run(*UV, "--python", self.python, *requirements)
            except AssertionError:  # uv is missing, or only pip's configuration names a mirror
                pip = True
        if pip:
            run(self.python, "-m", "ensurepip")  # our own pip may be too old for that Python
            run(self.python, *PIP[1:], "install", *requirements)
        run("chmod", "-R", "a-w", self.prefix)

    def write(self, name: str, text: str) -> None:
        """Put a file into the user's directory."""
        (self.home / name).write_text(text)
        (self.home / name).chmod(0o644)

    def run(self, line: str, *codes: int) -> str:
        """Run a command as the user, expect one of `codes` (default 0), and return its output."""
        with self._process(line) as (process, output):
            assert process.wait(LIMIT_S) in (codes or (0,)), f"{line}\n{output()}"
            return output()

    @contextlib.contextmanager
    def running(self, line: str, until: str) -> Iterator[str]:
        """Start a command, yield its output once that contains `until`, then interrupt it."""
        with self._process(line) as (process, output):
            wait_until(lambda: until in output() or process.poll() is not None, LIMIT_S, line)
            assert process.poll() is None, f"{line}\n{output()}"
            yield output()

    @contextlib.contextmanager
    def _process(self, line: str) -> Iterator[tuple[subprocess.Popen[bytes], Callable[[], str]]]:
        self.history.append(line)
        with tempfile.NamedTemporaryFile() as log:
            output = Path(log.name).read_text
            process = subprocess.Popen(
                shlex.split(line),
                cwd=self.home,
                env=self.variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
                **UNPRIVILEGED,
            )
            try:
                yield process, output
            finally:
                end(process)
            assert "Traceback" not in output(), f"{line}\n{output()}"


@contextlib.contextmanager
def installed(python: str, *requirements: str | Path, pip: bool = False) -> Iterator[Environment]:
    """Yield a new environment. It is not in `tmp_path`, which only its owner can enter."""
    with tempfile.TemporaryDirectory(prefix="installed-") as name:
        os.chmod(name, 0o755)
        environment = Environment(Path(name), python)
        try:
            environment.install(*requirements, pip=pip)
            yield environment
        finally:
            run("chmod", "-R", "u+w", environment.prefix)
