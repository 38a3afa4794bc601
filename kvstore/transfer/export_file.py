"""Writes the lines of an export so that an import recognises a truncated export.

A finished export is just its lines. Until then, however the process ends:

- The output stops inside a record. Each write ends inside one, and pipe writes are atomic.
- A regular file, which a full disk or a power cut can end anywhere, has `UNFINISHED_SENTINEL` in
  place of the first brace. The brace returns once all the rest is durable.

After a failure that the process survives, `FAILED_RECORD` follows, even if no key was written.
"""

import errno
import os
import select
import stat
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from typing import BinaryIO, Final

from kvstore.system import WINDOWS
from kvstore.system.files import appends, descriptor_path, sync_if_supported
from kvstore.system.posix import fcntl
from kvstore.transfer.json_objects import FAILED_RECORD, UNFINISHED_SENTINEL

WRITE_BYTES: Final = 512 if WINDOWS else select.PIPE_BUF


def write_lines(lines: Iterable[bytes], stream: BinaryIO) -> None:
    """Write JSON objects, each with its line break. Raises OSError, and whatever `lines` does."""
    stream.flush()
    with ExitStack() as cleanup:
        output = _Output(getattr(stream, "raw", stream), cleanup)
        try:
            for line in lines:
                output.add(line)
        except BaseException:
            if not stream.isatty():
                with suppress(OSError):
                    output.add(f"{FAILED_RECORD}\n".encode())
                    output.flush()
            raise
        output.flush()
        output.remove_sentinel()


class _Output:
    def __init__(self, raw: BinaryIO, cleanup: ExitStack) -> None:
        self._raw = raw
        self._pending = bytearray()
        self._file = _rewritable(raw, cleanup)
        self._start: int | None = None
        """The file offset at which `UNFINISHED_SENTINEL` was written."""

    def add(self, line: bytes) -> None:
        pending = self._pending
        pending += line
        while len(pending) > WRITE_BYTES:
            # Never stop just before or after a line break: the output would look complete.
            line_break = pending.find(b"\n", WRITE_BYTES - 1, WRITE_BYTES + 1)
            self._write(WRITE_BYTES if line_break < 0 else line_break - 1)

    def flush(self) -> None:
        while self._pending:
            self._write(len(self._pending))

    def _write(self, size: int) -> None:
        written = self._raw.write(self._pending[:size])
        if written is None:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))
        del self._pending[:written]
        if self._file is not None and self._start is None:
            start = self._raw.tell() - written
            try:
                os.pwrite(self._file, UNFINISHED_SENTINEL.encode(), start)
                self._start = start
            except OSError:  # some file systems can only append
                self._file = None

    def remove_sentinel(self) -> None:
        if self._file is not None and self._start is not None:
            sync_if_supported(self._file)
            os.pwrite(self._file, b"{", self._start)
            sync_if_supported(self._file)


def _rewritable(raw: BinaryIO, cleanup: ExitStack) -> int | None:
    """Return a descriptor that writes at any offset of the output, if that is a regular file."""
    if WINDOWS:  # Windows does not tell whether a descriptor appends
        return None
    try:
        descriptor = raw.fileno()
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            return None
        with suppress(OSError):  # serialise exports to one file, or their records would mix
            fcntl.lockf(descriptor, fcntl.LOCK_EX)
            cleanup.callback(fcntl.lockf, descriptor, fcntl.LOCK_UN)
        if appends(descriptor) and (path := descriptor_path(descriptor)):
            descriptor = os.open(path, os.O_WRONLY)
            cleanup.callback(os.close, descriptor)
        return None if appends(descriptor) else descriptor
    except OSError:
        return None
