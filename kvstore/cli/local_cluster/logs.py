"""Follows the log files of the members of ``kvstore local``.

The logs name each new leader. Polling the members instead would miss short terms, need a password
once authentication is enabled, and show up in the metrics that the user is watching.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvstore.testing.launch.processes import Member

_ELECTED: Final = re.compile(r"(\S+)\tinfo\t\S+\t[0-9a-f]+ became leader at term \d+")


class Logs:
    """Tails the members' logs. `show` is called with the member's name and each new line."""

    def __init__(
        self, members: Sequence[Member], show: Callable[[str, str], None] | None = None
    ) -> None:
        self._members, self._show = members, show
        self._offsets = {member.name: _size(member) for member in members}

    def read(self) -> list[Member]:
        """Read the new lines; return the winners of the elections in them, oldest first."""
        elections = []
        for member in self._members:
            for line in self._new_lines(member):
                if self._show is not None:
                    self._show(member.name, line)
                if match := _ELECTED.fullmatch(line):
                    elections.append((match[1], member))
        return [member for _, member in sorted(elections, key=lambda election: election[0])]

    def _new_lines(self, member: Member) -> Iterator[str]:
        size, offset = _size(member), self._offsets[member.name]
        if size < offset:  # the user has emptied or deleted the file
            offset = 0
        if size > offset:
            with member.log_path.open("rb") as log:
                log.seek(offset)
                while offset < size and (line := log.readline()).endswith(b"\n"):
                    offset += len(line)
                    yield line[:-1].decode(errors="replace")
        self._offsets[member.name] = offset


def _size(member: Member) -> int:
    try:
        return member.log_path.stat().st_size
    except FileNotFoundError:
        return 0
