"""Reads a saved recording, so that tests and benchmarks can judge it again."""

import enum
import functools
import json
import typing
from collections.abc import Mapping, Sequence
from dataclasses import replace

from kvstore.cluster.recording import calls, records, run

CLASSES = {**vars(calls), **vars(records), **vars(run)}
hints = functools.cache(typing.get_type_hints)


def load(path):
    """Return the `Recording` in a file."""
    with open(path) as lines:
        head, *rest = (json.loads(line, object_hook=make) for line in lines)
    processes, changes = [], []
    for each in rest:
        if isinstance(each, run.Process):
            processes.append(replace(each, calls=[]))
        else:
            (changes if isinstance(each, run.Change) else processes[-1].calls).append(each)
    return replace(head, processes=processes, changes=changes)


def make(fields):
    if (kind := CLASSES.get(fields.pop("is", ""))) is None:
        return fields
    fields.pop("applied", None)  # `KeyHistory` derives it again
    return kind(**{name: convert(hints(kind)[name], value) for name, value in fields.items()})


def convert(kind, value):
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if kind is bytes:
        return value.encode(errors="surrogateescape")
    if origin in (Sequence, tuple):
        return tuple(convert(arguments[0], each) for each in value)
    if origin is Mapping:
        return {key: convert(arguments[1], each) for key, each in value.items()}
    if isinstance(kind, enum.EnumType):
        return kind(value)
    if hasattr(kind, "_fields"):
        return kind(*map(convert, hints(kind).values(), value, strict=False))
    return value
