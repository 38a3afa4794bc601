"""Build the library of `shim.c`, preload it into members, and control it through a shared page.

Members have the library from their first start, so a fault hits a running process: real disks and
clocks do not announce their failures either. While no fault is on, the cost is one comparison per
call.
"""

import ctypes
import mmap
import os
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import Member
from kvstore.system import needs_linux

_SOURCE: Final = Path(__file__).with_name("shim.c")
_LIBRARY: Final = "chaos-shim.so"
_FEATURE: Final = "preloading a library"
_VARIABLE: Final = "CHAOS_PAGE"


class _Page(ctypes.Structure):
    _fields_ = (
        ("sync_fails", ctypes.c_uint32),
        ("sync_delay_us", ctypes.c_uint32),
        ("sync_hits", ctypes.c_uint64),
        ("clock_ns", ctypes.c_int64),
        ("drift_from_ns", ctypes.c_int64),
        ("drift", ctypes.c_double),
        ("clock_hits", ctypes.c_uint64),
        ("saw_sync", ctypes.c_uint32),
    )


def install(cluster: Cluster, _: ExitStack | None = None) -> None:
    """Make all members start with the library if there is a C compiler. May be called again."""
    compiler = None if needs_linux(_FEATURE) else shutil.which("cc")
    if compiler is None or any(_VARIABLE in m.environment for m in cluster.members):
        return
    folder = cluster.members[0].log_path.parent
    library = folder / _LIBRARY
    command = [compiler, "-shared", "-fPIC", "-O2", "-o", str(library), str(_SOURCE), "-ldl"]
    if subprocess.run(command, capture_output=True, check=False).returncode:
        return
    for member in cluster.members:
        _preload(member)


def copy_to(member: Member, founder: Member) -> None:
    """Preload the library into a new member, if the initial member `founder` has it."""
    if Shim.has(founder):
        _preload(member)


def _preload(member: Member) -> None:
    page = member.log_path.with_suffix(".page").absolute()
    page.write_bytes(bytes(mmap.PAGESIZE))
    # LD_PRELOAD cannot hold a path with a space, but the search path can.
    search = ":".join(filter(None, [str(page.parent), os.environ.get("LD_LIBRARY_PATH")]))
    member.environment |= {"LD_PRELOAD": _LIBRARY, "LD_LIBRARY_PATH": search, _VARIABLE: str(page)}


def missing(cluster: Cluster) -> str:
    """Return why the library cannot affect the running members, "" if it can.

    A program may load the library and still call the kernel directly, as Go programs do. Its syncs
    tell: every server makes some at its start, and no wrapper script does.
    """
    if why := needs_linux(_FEATURE):
        return why
    if shutil.which("cc") is None:
        return "there is no C compiler (cc)"
    member = cluster.members[0]
    if not Shim.has(member):
        return "the C compiler could not build the library that is preloaded"
    if not Shim(member)._page.saw_sync:
        return "the server's system calls do not pass through a preloaded library"
    return ""


class Shim:
    """Turns the faults of one member's library on and off. They survive a restart of the member."""

    def __init__(self, member: Member) -> None:
        with Path(member.environment[_VARIABLE]).open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), ctypes.sizeof(_Page))
        self._page = _Page.from_buffer(self._map)

    @staticmethod
    def has(member: Member) -> bool:
        """Return whether a member starts with the library."""
        return _VARIABLE in member.environment

    def syncs(self, *, fail: bool = False, log_alone: bool = False, delay_s: float = 0.0) -> None:
        """Make every sync (or only the log's syncs) fail with EIO, or delay all syncs."""
        self._page.sync_delay_us = int(delay_s * 1e6)
        self._page.sync_fails = (2 if log_alone else 1) if fail else 0

    def clock(self, offset_s: float, drift: float = 0.0) -> None:
        """Move the wall clock now, and let it gain `drift` seconds per second from now on."""
        self._page.drift = 0.0
        self._page.drift_from_ns = time.time_ns()
        self._page.clock_ns = int(offset_s * 1e9)
        self._page.drift = drift

    @property
    def sync_hits(self) -> int:
        """Total number of syncs that failed or were delayed."""
        return int(self._page.sync_hits)

    @property
    def clock_hits(self) -> int:
        """Total number of reads of a wrong clock."""
        return int(self._page.clock_hits)
