"""Format and outputs of the log: JSON lines as zap writes them in etcd, or a console format.

Every module logs with the standard library: ``log.info("text", extra={"index": 7})``. Each key of
``extra`` becomes a field of the line, so texts stay constant and searchable. The thread that logs
also formats and writes to files, so no line is lost if the process ends right after it. Any other
output may stop reading, and so gets a `QueuedWriter`. Hot paths must not log.

The JSON line is ``{"level", "ts" (UTC, milliseconds), "caller", "msg", fields...}``; an exception
adds ``error`` and ``stacktrace``. The console line has the same parts separated by tabs, with the
fields as one JSON object at the end.
"""

import atexit
import contextlib
import faulthandler
import json
import logging
import os
import re
import stat
import sys
from datetime import UTC, datetime
from typing import Final, TextIO, cast
from urllib.parse import unquote

from kvstore.server.config.config import JOURNAL_OUTPUT, STREAM_OUTPUTS, Config, ConfigError
from kvstore.server.config.log_rotation import LogRotation, RotatingFile
from kvstore.server.observability.journal import JournalHandler
from kvstore.server.observability.queued_writer import QueuedStream, loss_record

LEVELS: Final = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}
"""``--log-level`` -> the lowest level that is written."""

_NAMES: Final = {
    logging.DEBUG: "debug",
    logging.INFO: "info",
    logging.WARNING: "warn",
    logging.ERROR: "error",
    logging.CRITICAL: "fatal",
}
_RECORD_FIELDS: Final = frozenset(
    vars(logging.LogRecord("", 0, "", 0, "", None, None)).keys()
    | {"message", "asctime", "taskName"}
)
"""Fields that the standard library keeps in a record; all others came with ``extra``."""
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\udc80-\udc9f]")
"""What a key or a name could control a terminal with. JSON escapes only the first 32."""


def _timestamp(record: logging.LogRecord) -> str:
    moment = datetime.fromtimestamp(record.created, UTC)
    return moment.strftime("%Y-%m-%dT%H:%M:%S.") + f"{int(record.msecs):03d}Z"


def _caller(record: logging.LogRecord) -> str:
    """Return ``directory/file.py:line``, as zap's short form."""
    return "/".join(record.pathname.rsplit("/", 2)[-2:]) + f":{record.lineno}"


def _fields(record: logging.LogRecord, formatter: logging.Formatter) -> dict[str, object]:
    fields = {k: v for k, v in vars(record).items() if k not in _RECORD_FIELDS}
    if record.exc_info and record.exc_info[1] is not None:
        fields.setdefault("error", str(record.exc_info[1]))
        fields["stacktrace"] = formatter.formatException(record.exc_info)
    return fields


def _to_json(value: object) -> str:
    return _escaped(json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=str))


def _escaped(text: str) -> str:
    return _CONTROL.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


class JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "level": _NAMES.get(record.levelno, "info"),
            "ts": _timestamp(record),
            "caller": _caller(record),
            "msg": record.getMessage(),
        }
        for key, value in _fields(record, self).items():
            line.setdefault(key, value)
        return _to_json(line)


class ConsoleFormatter(logging.Formatter):
    """Tab-separated: time, level, caller, message and, if there are any, the fields as JSON."""

    def format(self, record: logging.LogRecord) -> str:
        parts = [
            _timestamp(record),
            _NAMES.get(record.levelno, "info"),
            _caller(record),
            _escaped(record.getMessage()),
        ]
        if fields := _fields(record, self):
            parts.append(_to_json(fields))
        return "\t".join(parts)


class _QueuedHandler(logging.StreamHandler[QueuedStream]):
    def __init__(self, stream: QueuedStream) -> None:
        super().__init__(stream)
        stream.writer.describe_loss = self._describe_loss

    def _describe_loss(self, count: int) -> bytes:
        return self.stream.encode(self.format(loss_record(count)) + self.terminator)

    def close(self) -> None:
        if self.stream is not cast(object, sys.stderr):  # that one stays in use until the exit
            self.stream.writer.drain()
            self.stream.close()
        super().close()


def _may_block(stream: TextIO) -> bool:
    """Return whether a stream writes to a pipe, socket or terminal, without a queue."""
    try:
        is_file = stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    except OSError, AttributeError:  # it is closed, or has no descriptor
        return False
    return not is_file and not isinstance(stream, QueuedStream)


def _queued(stream: TextIO) -> TextIO:
    if _may_block(stream):
        return cast(TextIO, QueuedStream(stream.fileno()))
    return stream


def _stream_handler(stream: TextIO) -> logging.Handler:
    stream = _queued(stream)
    if isinstance(stream, QueuedStream):
        return _QueuedHandler(stream)
    return logging.StreamHandler(stream)


def _open_output(output: str, rotation: LogRotation | None) -> logging.Handler:
    if output in STREAM_OUTPUTS:
        return _stream_handler(sys.stdout if output == "stdout" else sys.stderr)
    if output.startswith(("file:///", "file://localhost/")):
        output = unquote(output.removeprefix("file://").removeprefix("localhost"))
    try:
        if output == JOURNAL_OUTPUT:
            return JournalHandler()
        if os.path.exists(output) and not os.path.isfile(output):  # a pipe or a device
            with open(output, "a", encoding="utf-8") as stream:
                return _stream_handler(stream)
        if rotation is not None:
            return RotatingFile(output, rotation)
        return logging.FileHandler(output, encoding="utf-8")
    except OSError as error:
        raise ConfigError(
            f'--log-outputs: couldn\'t open sink "{output}": open {output}: {error.strerror}'
        ) from error


def setup_logging(config: Config) -> None:
    """Send the whole process's log to ``config.log_outputs``, replacing any earlier set-up.

    Raises:
        ConfigError: an output cannot be opened; the earlier set-up stays.
    """
    # Python writes there too, for example when a log file's disk is full.
    if _may_block(sys.stderr):
        sys.stderr = _queued(sys.stderr)
        atexit.register(_drain_stderr)
    outputs = dict.fromkeys(config.log_outputs)
    handlers = [_open_output(output, config.log_rotation) for output in outputs]
    formatter = JsonFormatter() if config.log_format == "json" else ConsoleFormatter()
    root = logging.getLogger()
    for handler in root.handlers[:]:
        root.removeHandler(handler)
        with contextlib.suppress(OSError):  # a full disk must cost only the lines
            handler.close()
    for handler in handlers:
        handler.setFormatter(formatter)
        root.addHandler(handler)
    root.setLevel(LEVELS[config.log_level])
    logging.captureWarnings(True)


def end_logging() -> None:
    """Write the lines that still wait, as a normal exit does. Call this before `os._exit`."""
    logging.shutdown()
    _drain_stderr()


def _drain_stderr() -> None:
    if isinstance(sys.stderr, QueuedStream):
        sys.stderr.writer.drain()


def trace_fatal_signals() -> None:
    """Write a plain-text stack trace to the log when a fatal signal ends the process.

    SIGSEGV, SIGBUS and SIGABRT come from C code that trusted damaged memory or files; the logging
    module can no longer run then. The journal has no file to write to, so its trace goes to
    standard error, which systemd sends to the journal too.
    """
    streams = [getattr(handler, "stream", None) for handler in logging.getLogger().handlers]
    faulthandler.enable(next(filter(None, streams), sys.stderr))
