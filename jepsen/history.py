"""The history of a run: the record format that workloads, checkers and reports share.

A history is a list of records ordered by start: operations (`Op`), faults (`Fault`), occasional
samples of the members' state (`Sample`), and the calls on the wire (`CallCount`, `CallError`). Its
file has one JSON object per line. An operation is one record with a start and an end, not two
events, because checkers work on intervals and people read the file. Times are integer nanoseconds
since the start of the run: on one monotonic clock for real processes, in virtual time for the
simulation.

The file's first line gives the number of records. A file with fewer is refused, since a missing
write would make a correct read look wrong.

What an outcome allows you to conclude:

    ok    it happened at some moment between start and end; ``result`` is the response
    fail  it did not happen and never will (RFT-21)
    info  unknown: it may have happened at any moment after start, may still happen, or never will;
          ``end`` is only when the client stopped waiting
"""

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

from kvstore.cluster.recording.records import Fault, Sample
from kvstore.system.files import atomic_write


class Outcome(StrEnum):
    """How an operation ended; see the module's docstring."""

    OK = "ok"
    FAIL = "fail"
    INFO = "info"


@dataclass(slots=True)
class Op:
    """One operation of a client. A client runs its operations one at a time.

    The workload defines ``f`` and the forms of ``value`` and ``result``, which are JSON values.
    ``revision`` is the revision in the response header, 0 without a response: the cluster's claim
    about where the operation belongs in the order of all operations (GEN-04).
    """

    client: int
    workload: str
    f: str
    key: str
    value: Any
    start: int
    end: int
    outcome: Outcome
    result: Any = None
    revision: int = 0
    member: str = ""
    """The member that got the request."""
    error: str = ""
    """``CODE: text`` of the error that the client got, if any."""


@dataclass(slots=True)
class CallCount:
    """All calls of one RPC, such as ``KV/Put``, which were sent from ``start`` to ``end``."""

    rpc: str
    start: int
    end: int
    sent: int = 0
    succeeded: int = 0
    absent: bool = False
    """Whether the server's version lacks this RPC."""
    is_kvstore: bool = True


@dataclass(slots=True)
class CallError:
    """A call that failed, or a watch that the server cancelled without a compaction.

    Of the errors that any fault explains, only the first of each RPC and text is recorded.
    """

    rpc: str
    sender: str
    """The workload, or another part of the run; see `checkers.calls`."""
    member: str
    start: int
    end: int
    error: str
    fields: list[str]
    """The fields of the request that decide which errors it can get, as far as they are set."""


type Record = Op | Fault | Sample | CallCount | CallError
_KINDS: dict[str, type[Record]] = {
    "op": Op,
    "fault": Fault,
    "sample": Sample,
    "call-count": CallCount,
    "call-error": CallError,
}
_NAMES = {kind: name for name, kind in _KINDS.items()}
_HEADER = '{"type":"history","records":%d}\n'
_COUNT = re.compile(r'\{"type": ?"history", ?"records": ?(\d+)\}\s*')


class BadHistory(ValueError):
    """A history file is truncated, or has a line that cannot be parsed."""


def encode(record: Record) -> str:
    """Return a record as one line of JSON, without the newline."""
    fields = {"type": _NAMES[type(record)]} | {n: getattr(record, n) for n in record.__slots__}
    return json.dumps(fields, separators=(",", ":"), ensure_ascii=False)


def decode(line: str) -> Record:
    """Parse a line written by `encode`. Raises BadHistory."""
    try:
        fields = json.loads(line)
        record = _KINDS[fields.pop("type")](**fields)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise BadHistory(f"not a record: {line[:200]!r} ({error})") from None
    if isinstance(record, Op):
        try:
            record.outcome = Outcome(record.outcome)
        except ValueError as error:
            raise BadHistory(f"{error}: {line[:200]!r}") from None
    return record


def write(path: Path, records: Iterable[Record]) -> None:
    ordered = sorted(records, key=lambda r: r.time if isinstance(r, Sample) else r.start)
    with atomic_write(path, durable=False) as file:
        file.write((_HEADER % len(ordered)).encode())
        file.writelines(f"{encode(record)}\n".encode() for record in ordered)


def read(path: Path) -> Iterator[Record]:
    """Read a history file. Raises BadHistory, which names the line number."""
    found = 0
    with path.open() as file:
        if not (header := _COUNT.fullmatch(file.readline())):
            raise BadHistory(
                f"{path}:1: the header with the number of records is missing, so the history may"
                " be incomplete; record a new one with kvstore chaos"
            )
        expected = int(header[1])
        for number, line in enumerate(file, 2):
            try:
                yield decode(line)
            except BadHistory as error:
                if not line.endswith("\n"):
                    break
                raise BadHistory(f"{path}:{number}: {error}") from None
            found += 1
    if found < expected:
        raise BadHistory(
            f"{path} is truncated: it has {found} of {expected} records, so it cannot be judged"
        )
