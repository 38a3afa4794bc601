"""The wheel, the sdist and a git URL install the same files: all that the packages need."""

import sys
from pathlib import Path

import pytest

from tests.package.environments import PIP, copy_source, run

pytestmark = pytest.mark.long

PACKAGES = ("jepsen", "kvstore", "raft")
NOT_SHIPPED = ("jepsen/README.md", "raft/README.md")
QUICKLY = ("--no-deps", "--no-compile", "--no-build-isolation")
"""The `wheel` fixture builds in isolation, which shows that the build's requirements suffice."""


def files(root: Path) -> set[str]:
    found = (path for package in PACKAGES for path in (root / package).rglob("*"))
    return {str(path.relative_to(root)) for path in found if path.is_file()}


def sdist(source: Path) -> Path:
    build = "from setuptools.build_meta import build_sdist; build_sdist('dist')"
    run(sys.executable, "-c", build, cwd=source)
    (archive,) = source.glob("dist/*.tar.gz")
    return archive


def git_url(source: Path) -> str:
    author = ("-c", "user.name=Test", "-c", "user.email=test@example.invalid")
    run("git", "init", cwd=source)
    run("git", "add", ".", cwd=source)
    run("git", *author, "commit", "--no-gpg-sign", "--message=Test", cwd=source)
    return f"git+{source.as_uri()}"


def test_every_kind_of_installation_is_complete(wheel: Path, tmp_path: Path) -> None:
    source = copy_source(tmp_path / "source")
    expected = {name for name in files(source) if not name.startswith(NOT_SHIPPED)}
    for kind, origin in {"wheel": wheel, "git": git_url(source), "sdist": sdist(source)}.items():
        target = tmp_path / kind
        run(*PIP, "install", *QUICKLY, "--target", target, origin)
        assert files(target) == expected, kind
        assert {path.name for path in target.iterdir() if not path.suffix} == {"bin", *PACKAGES}
        assert (target / "bin/kvstore").is_file()
