"""Log to systemd's journal through its native protocol: one datagram per line.

The formatted line becomes MESSAGE. Priority, program and the caller's directory become separate
fields, as in etcd. The usual library is a C extension for libsystemd, which images of this server
need not contain.
"""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import struct
import sys
from typing import Final

JOURNAL_SOCKET: Final = "/run/systemd/journal/socket"
MAX_MESSAGE_BYTES: Final = 100_000
"""Length at which log lines are truncated, to fit a datagram. The journal shows no more anyway."""

_PRIORITIES: Final = (
    (logging.CRITICAL, 2),
    (logging.ERROR, 3),
    (logging.WARNING, 4),
    (logging.INFO, 6),
    (logging.DEBUG, 7),
)


class JournalHandler(logging.Handler):
    def __init__(self, path: str = JOURNAL_SOCKET) -> None:
        """Connect. Raises OSError if there is no journal."""
        super().__init__()
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            self._socket.connect(path)
        except OSError:
            self._socket.close()
            raise

    def emit(self, record: logging.LogRecord) -> None:
        """Send one line; if the journal is gone or full, drop it and let the server carry on."""
        try:
            datagram = b"".join(
                _field(name, value)
                for name, value in (
                    ("PRIORITY", str(_priority(record.levelno))),
                    ("SYSLOG_IDENTIFIER", os.path.basename(sys.argv[0])),
                    ("PACKAGE", os.path.basename(os.path.dirname(record.pathname))),
                    ("MESSAGE", self.format(record)),
                )
            )
            with contextlib.suppress(OSError):
                self._socket.send(datagram)
        except Exception:
            self.handleError(record)

    def close(self) -> None:
        self._socket.close()
        super().close()


def _priority(level: int) -> int:
    return next((priority for min_level, priority in _PRIORITIES if level >= min_level), 7)


def _field(name: str, value: str) -> bytes:
    """Encode ``NAME=value``, or name, length and value if the value has several lines."""
    raw = value.encode(errors="backslashreplace")[:MAX_MESSAGE_BYTES]
    if b"\n" not in raw:
        return b"%s=%s\n" % (name.encode(), raw)
    return b"%s\n%s%s\n" % (name.encode(), struct.pack("<Q", len(raw)), raw)
