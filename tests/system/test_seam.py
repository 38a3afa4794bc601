"""Only `kvstore.system` knows how operating systems differ."""

import ast
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
LINUX_ONLY = {
    "kvstore/nemesis/faults/shim.py",
    "kvstore/nemesis/faults/power_disk.py",
    "kvstore/server/storage/ring.py",
    "kvstore/cluster/proxies/links/namespaces.py",
    "kvstore/cluster/proxies/links/unshare.py",
}
"""Features that other systems lack altogether. Each asks the seam whether it can run."""

NAMES = re.compile(
    r"ctypes|sys\.platform|fcntl\.(fcntl|ioctl|F_\w+)|resource\.(setrlimit|prlimit|getrusage)"
    r"|os\.(uname|fsync|fdatasync|posix_f\w+|p(read|write)v|O_DIRECT|O_TMPFILE|O_PATH|fork"
    r"|memfd_create|eventfd|pidfd_open|pipe2|waitid|sched_\w+|unshare|setns|sendfile|splice)"
    r"|select\.(e?poll|kqueue)|socket\.(TCP_(?!NODELAY)\w+|SO_LINGER|SO_PEERCRED)"
)
TEXTS = re.compile(r"/(proc|sys|dev/fd|dev/shm)(/.*)?|LD_PRELOAD|127\.0\.0\.(?!1\b)\d*")


def unportable(source: str) -> set[str]:
    names, texts = [], []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute(ast.Name(module), name):
                names.append(f"{module}.{name}")
            case ast.Import(aliases):
                names += [alias.name for alias in aliases]
            case ast.ImportFrom(str(module), aliases):
                names += [module, *(f"{module}.{alias.name}" for alias in aliases)]
            case ast.Constant(str(text)):
                texts.append(text)
    return {*filter(NAMES.fullmatch, names), *filter(TEXTS.fullmatch, texts)}


@pytest.mark.medium
def test_nothing_else_depends_on_the_system() -> None:
    found = {
        path.relative_to(ROOT).as_posix(): uses
        for package in ("kvstore", "raft", "jepsen")
        for path in (ROOT / package).rglob("*.py")
        if path.parent != ROOT / "kvstore/system" and (uses := unportable(path.read_text()))
    }
    assert found.keys() == LINUX_ONLY, {path: found[path] for path in found.keys() - LINUX_ONLY}
    for path in LINUX_ONLY:
        assert re.search(r"(needs_linux|may_try_io_uring)\(", (ROOT / path).read_text()), path


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("os.fsync(fd)", {"os.fsync"}),
        ("from os import fdatasync", {"os.fdatasync"}),
        ("from ctypes import CDLL", {"ctypes"}),
        ("open(f'/proc/{pid}/maps')", {"/proc/"}),
        ("f'127.0.0.{n}', '127.0.0.12'", {"127.0.0.", "127.0.0.12"}),
        ("os.O_DIRECTORY, socket.TCP_NODELAY, '/proclaim', '127.0.0.1'", set()),
    ],
)
def test_the_search_finds_what_it_should(source: str, found: set[str]) -> None:
    assert unportable(source) == found


@pytest.mark.long
def test_mypy_misses_nothing_on_macos() -> None:
    command = [sys.executable, "-m", "mypy", "--platform=darwin", "--cache-dir=/dev/null"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, done.stdout + done.stderr
