"""Reads what the members report about themselves; `kvstore.server.main.reports` is the sender."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from kvstore.cluster.processes.launch import Member
from kvstore.server.main import reports
from kvstore.server.main.reports import Report, Status

_READ_BYTES: Final = 64 << 10


class ReportPipe:
    """The reports of one member's latest process. Any thread may read them."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._lock = threading.RLock()
        self._reader: int | None = None
        self._partial_line = b""
        self._latest: Report | None = None
        self._terms_won: list[int] = []

    @contextmanager
    def passed_on(self) -> Iterator[None]:
        """Give a new pipe to the process that the ``with`` block starts."""
        reader, writer = os.pipe()
        try:
            os.set_blocking(reader, False)
            os.set_blocking(writer, False)
            self._member.environment[reports.PIPE_VARIABLE] = str(writer)
            self._member._pass_fds = [writer]
            yield
        except BaseException:
            os.close(reader)
            raise
        finally:
            self._member.environment.pop(reports.PIPE_VARIABLE, None)
            self._member._pass_fds = ()
            os.close(writer)
        with self._lock:
            self.close()
            self._reader = reader

    @property
    def latest(self) -> Report | None:
        """The report that describes the member now, or its end."""
        with self._lock:
            self._read()
            return self._latest

    @property
    def status(self) -> Status | None:
        return report.status if (report := self.latest) else None

    def take_terms_won(self) -> list[int]:
        """Return the terms in which the member has become leader since the last call."""
        with self._lock:
            self._read()
            terms, self._terms_won = self._terms_won, []
            return terms

    def close(self) -> None:
        with self._lock:
            if self._reader is not None:
                os.close(self._reader)
            self._reader = None
            self._partial_line = b""
            self._latest = None

    def _read(self) -> None:
        with suppress(BlockingIOError):
            while self._reader is not None and (data := os.read(self._reader, _READ_BYTES)):
                *lines, self._partial_line = (self._partial_line + data).split(b"\n")
                for line in lines:
                    with suppress(ValueError):  # the pipe was full, and took only a part
                        self._note(reports.parse(line))

    def _note(self, report: Report) -> None:
        if report.status is Status.LEADS:
            self._terms_won.append(report.term)
        before = self._latest.status if self._latest else None
        has_ended = before is not None and before.is_final
        # The peers that refuse a member may go down. Only a leader shows that it is accepted.
        stays_refused = before is Status.REFUSED and report.status is Status.WAITS
        if not has_ended and not stays_refused:
            self._latest = report
