"""Saves a recording as JSON Lines.

The first line is the `Recording` without its processes and changes. Each `Process` follows without
its calls and output, and then its calls; the changes come last. Every object names its class in
"is", and omits the fields that have their defaults. Bytes are text in which invalid UTF-8 appears
as surrogates. The format may change between releases.

A write that was applied although its caller got no answer also has "applied", with the fields of
`UnansweredWrite` that tie it to its revision. They follow from the rest of the file.
"""

import functools
import json
from collections.abc import Iterator
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, Final

from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.run import Recording
from kvstore.cluster.recording.unanswered import UnansweredWrite

FILE_NAME: Final = "recording.jsonl"


def save(recording: Recording, directory: Path) -> None:
    """Write the file into a directory. Raises OSError."""
    encode = json.JSONEncoder(default=_plain, separators=(",", ":")).encode
    with (directory / FILE_NAME).open("w", encoding="ascii") as file:
        file.writelines(f"{encode(each)}\n" for each in _objects(recording))


def _objects(recording: Recording) -> Iterator[object]:
    history = KeyHistory(recording.processes, recording.changes)
    applied = {write.call: _applied(write) for write in history.unanswered}
    yield replace(recording, processes=(), changes=())
    for process in recording.processes:
        yield replace(process, calls=(), output=())
        for call in process.calls:
            yield _fields(call) | {"applied": applied[call]} if call in applied else call
    yield from recording.changes


def _applied(write: UnansweredWrite) -> dict[str, int]:
    names = ("revision", "time", "late_ns", "rivals", "may_be_expiry")
    return {name: value for name in names if (value := getattr(write, name))}


def _plain(value: Any) -> object:
    return value.decode(errors="surrogateescape") if isinstance(value, bytes) else _fields(value)


def _fields(value: Any) -> dict[str, object]:
    kind: Any = type(value)
    own = ((name, getattr(value, name), default) for name, default in _defaults(kind))
    return {"is": kind.__name__} | {name: v for name, v, default in own if v != default}


@functools.cache
def _defaults(kind: Any) -> list[tuple[str, object]]:
    return [(each.name, each.default) for each in fields(kind) if each.repr]
