"""Keeps stored text from controlling a terminal. A pipe or a file gets the exact bytes.

The guard sits on the standard streams, so it covers every command, format and error message. Code
that draws colours or progress writes to the `unguarded` stream, and escapes foreign text itself.
"""

import io
import sys
from collections.abc import Buffer, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import TextIO


@contextmanager
def guarding() -> Iterator[None]:
    """Escape the control characters that standard output and error would send to a terminal."""
    with redirect_stdout(_guarded(sys.stdout)), redirect_stderr(_guarded(sys.stderr)):
        yield


def unguarded(stream: TextIO) -> TextIO:
    return stream.buffer.terminal if isinstance(stream, _Guarded) else stream


def _guarded(stream: TextIO) -> TextIO:
    if not stream.isatty():
        return stream
    return _Guarded(_Escaper(stream), "utf-8", "surrogateescape", "\n", write_through=True)


class _Escaper(io.BufferedIOBase):
    """Escapes each write by itself, so a character that two writes share appears as bytes."""

    def __init__(self, terminal: TextIO) -> None:
        from kvstore.text.words import printable  # imported late: scripts do not need it

        self.terminal = terminal
        self.name = "<terminal>"
        self._printable = printable

    def write(self, data: Buffer) -> int:
        content = bytes(data)
        # A carriage return stays only in a line end. Alone, it lets text overwrite its line.
        self.terminal.write("\r\n".join(map(self._printable, content.split(b"\r\n"))))
        self.terminal.flush()
        return len(content)

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.terminal.fileno()


class _Guarded(io.TextIOWrapper):
    buffer: _Escaper
