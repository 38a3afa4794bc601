"""Versions of this server that run beside each other: a commit, the present tree, and the next one.

A commit is unpacked into a folder, which comes first on the path of its members. They share this
interpreter and its packages if they meet the commit's requirements. Otherwise it gets a virtual
environment of its own, which takes half a minute and a package index.
"""

import shutil
import subprocess
import sys
import tomllib
import venv
from dataclasses import dataclass
from functools import cached_property
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from kvstore.cluster.processes.launch import Member

ROOT = Path(__file__).parents[2]
RELEASES = dict(
    line.split() for line in (Path(__file__).parent / "releases.tsv").read_text().splitlines()[1:]
)
"""Version -> commit of each release, oldest first."""
LAST_RELEASE = list(RELEASES)[-1]
"""Its members must work together with the present ones."""
NEXT = Path(__file__).parent / "next_version.py"


@dataclass(frozen=True)
class Version:
    """One version of the server.

    Attributes:
        name: for messages.
        tree: folder with its packages.
        program: the command that starts it, without the interpreter.
    """

    name: str
    tree: Path
    program: tuple[str, ...] = ("-m", "kvstore", "server")

    @cached_property
    def python(self) -> str:
        """The interpreter, with the packages that this version needs."""
        wanted = _dependencies(self.tree)
        if self.tree == ROOT or all(map(_is_installed, wanted)):
            return sys.executable
        folder = self.tree / ".venv"
        venv.create(folder, with_pip=True)
        python = str(folder / "bin" / "python")
        subprocess.run([python, "-m", "pip", "install", "--quiet", *wanted], check=True)
        return python

    @property
    def environment(self) -> dict[str, str]:
        """The variables that make the interpreter import this version."""
        # Without a safe path, the working directory would come first, and it has this tree.
        return {"PYTHONPATH": str(self.tree), "PYTHONSAFEPATH": "1"}

    def give_to(self, member: Member) -> None:
        """Let a member start with this version from now on."""
        member.program = (self.python, *self.program)
        member.environment = self.environment


PRESENT = Version("the present tree", ROOT)
NEXT_VERSION = Version("the next version", ROOT, (str(NEXT), "server"))
"""The present tree with one more cluster level: see `next_version`."""


def _dependencies(tree: Path) -> list[str]:
    project = tomllib.loads((tree / "pyproject.toml").read_text())["project"]
    return sorted(project["dependencies"])


def _is_installed(dependency: str) -> bool:
    wanted = Requirement(dependency)
    return any(d.version in wanted.specifier for d in metadata.distributions(name=wanted.name))


def unpack(release: str, folder: Path) -> Version:
    """Unpack a release or commit into a folder. Skips the test if the history lacks it."""
    commit = RELEASES.get(release, release)
    if shutil.which("git") is None:
        pytest.skip(f"commit {commit:.12} is needed, and there is no git")
    archive = subprocess.run(
        ["git", "-C", str(ROOT), "archive", commit, ":!tests", ":!docs"],
        capture_output=True,
        check=False,
    )
    if archive.returncode:
        reason = archive.stderr.decode(errors="replace").strip()
        pytest.skip(
            f"commit {commit:.12} is needed, and this is no clone with its history: {reason}"
        )
    folder.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", str(folder)], input=archive.stdout, check=True)
    return Version(f"release {release}", folder)
