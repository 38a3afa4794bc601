"""Walks the tree of processes in Linux's /proc, however that is mounted.

psutil fails on a restricted /proc: with ``subset=pid`` it lacks the boot time, and with ``hidepid``
it stops at another user's process. Unlike `procfs`, this module raises its errors.
"""

import contextlib
import os
from collections import defaultdict
from pathlib import Path
from typing import Final

_ENDED: Final = (FileNotFoundError, ProcessLookupError)
_ENDED_OR_HIDDEN: Final = (*_ENDED, PermissionError)


def descendants(pid: int) -> list[int]:
    """Return a process's descendants, including zombies. Raises OSError."""
    entries = [int(name) for name in os.listdir("/proc") if name.isdigit()]
    # After ``unshare --pid``, /proc may still have the numbers of an outer namespace.
    depth = max(len(_pids("self")) - 1, 0)
    if not depth:
        return _walk(pid, entries)
    found = []
    for root in (entry for entry in entries if _is_entry_of(pid, entry, depth)):
        for entry in _walk(root, entries):
            with contextlib.suppress(*_ENDED):
                found.append(_pids(entry)[depth])
    return found


def _walk(root: int, entries: list[int]) -> list[int]:
    children = defaultdict[int, list[int]](list)
    for entry in entries:
        with contextlib.suppress(*_ENDED_OR_HIDDEN):
            parent = _read(f"{entry}/stat").rpartition(b")")[2].split()[1]
            children[int(parent)].append(entry)
    family = [root]
    seen = {root}
    for entry in family:
        new = {*children[entry], *_named_children(entry)} - seen
        family += sorted(new)
        seen |= new
    return family[1:]


def _named_children(entry: int) -> list[int]:
    """Return the children that a process's own entry names.

    ``hidepid`` hides even our own child if it is setuid or not dumpable, but not from this list.
    The list alone would not do: it can skip a child while another ends, and some kernels lack it.
    """
    found: list[int] = []
    with contextlib.suppress(*_ENDED_OR_HIDDEN):
        for task in os.listdir(f"/proc/{entry}/task"):
            with contextlib.suppress(*_ENDED):
                found += map(int, _read(f"{entry}/task/{task}/children").split())
    return found


def _is_entry_of(pid: int, entry: int, depth: int) -> bool:
    """Return whether an entry is the process that has `pid` in our namespace."""
    with contextlib.suppress(*_ENDED_OR_HIDDEN):
        if _pids(entry)[depth:] == [pid]:
            return os.readlink(f"/proc/{entry}/ns/pid") == os.readlink("/proc/self/ns/pid")
    return False


def _pids(entry: int | str) -> list[int]:
    """Return a process's pid in each namespace, from that of /proc inwards."""
    lines = _read(f"{entry}/status").splitlines()
    return [int(pid) for line in lines if line.startswith(b"NSpid:") for pid in line.split()[1:]]


def _read(path: str) -> bytes:
    if not (data := Path("/proc", path).read_bytes()):
        raise ProcessLookupError(path)  # nothing to parse: it has just ended, or has no children
    return data
