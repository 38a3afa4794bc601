"""Reads the members' log files to show them. No decision depends on what they say."""

import os
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from kvstore.cluster.processes.launch import Member

_TAIL_BYTES: Final = 64 << 10


class Logs:
    """Tails the members' logs. `show` is called with the member's name and each new line."""

    def __init__(self, members: Sequence[Member], show: Callable[[str, str], None]) -> None:
        self._members = members
        self._show = show
        self._offsets = {member.name: log_size(member) for member in members}

    def show_new_lines(self) -> None:
        for member in self._members:
            with suppress(OSError):
                for line in self._new_lines(member):
                    self._show(member.name, line)

    def _new_lines(self, member: Member) -> Iterator[str]:
        size = log_size(member)
        offset = self._offsets[member.name]
        if size < offset:  # the user has emptied or deleted the file
            offset = 0
        if size > offset:
            with member.log_path.open("rb") as log:
                log.seek(offset)
                while offset < size and (line := log.readline()).endswith(b"\n"):
                    offset += len(line)
                    yield line[:-1].decode(errors="replace")
        self._offsets[member.name] = offset


def log_size(member: Member) -> int:
    try:
        return member.log_path.stat().st_size
    except OSError:
        return 0


def last_lines(member: Member, count: int, offset: int) -> list[str]:
    """Return the end of a member's log, but nothing from before `offset`."""
    with suppress(OSError), member.log_path.open("rb") as log:
        size = log.seek(0, os.SEEK_END)
        log.seek(max(offset, size - _TAIL_BYTES))
        return [line.decode(errors="replace").rstrip() for line in deque(log, count)]
    return []
