"""Adds up calls by client, method and group of keys, and open watches by client."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final, NamedTuple

from kvstore.api.operations import Span
from kvstore.api.sentences import listed
from kvstore.dashboard.calls.call import Call, Client, Filter
from kvstore.dashboard.calls.groups import MAX_NAMES, Path, common_name, group_of, merge, start_of
from kvstore.pb import monitor_pb2
from kvstore.text.printable import as_text, printable

ROWS: Final = 20
"""The rows that a report shows by default."""
MAX_ROWS: Final = 2000
"""Beyond this many rows, groups are merged more eagerly."""
MAX_DISTINCT: Final = 1000
"""The distinct keys and the connections of a row are counted up to this number."""
_GROWTH: Final = 1.02
"""The ratio between two buckets of durations, and so the precision of a percentile."""


class RowId(NamedTuple):
    client: Path
    method: str
    kind: str
    keys: Path


@dataclass(slots=True)
class Row:
    name: list[bytes]
    calls: int = 0
    errors: int = 0
    size: int = 0
    seconds: float = 0.0
    longest_s: float = 0.0
    buckets: Counter[int] = field(default_factory=Counter)
    keys: set[int] = field(default_factory=set)
    """The hashes of the distinct keys."""
    addresses: set[str] = field(default_factory=set)

    def absorb(self, other: Row) -> None:
        self.name = common_name(self.name, other.name)
        self.calls += other.calls
        self.errors += other.errors
        self.size += other.size
        self.seconds += other.seconds
        self.longest_s = max(self.longest_s, other.longest_s)
        self.buckets.update(other.buckets)
        self.keys = set(islice(self.keys | other.keys, MAX_DISTINCT))
        self.addresses = set(islice(self.addresses | other.addresses, MAX_DISTINCT))

    def p99_s(self) -> float:
        slower = self.buckets.total() // 100
        for bucket in sorted(self.buckets, reverse=True):
            if (slower := slower - self.buckets[bucket]) < 0:
                return min(_GROWTH**bucket, self.longest_s)
        return 0.0


class Totals:
    """Its memory is bounded, however many clients and keys there are."""

    def __init__(self, selected: Filter) -> None:
        self._selected = selected
        self._rows: dict[RowId, Row] = {}

    def add(self, call: Call) -> None:
        """Count a call. A stream counts when it ends, and so does each request on it."""
        if call.phase == monitor_pb2.OPENED:
            return
        span = next(filter(self._selected.selects_span, call.spans()), Span(b""))
        row = self.count(call.client, _method_of(call), span)
        if call.failed:
            row.errors += 1
        row.size += call.request_bytes + call.response_bytes
        if seconds := call.waited_s:
            row.seconds += seconds
            row.longest_s = max(row.longest_s, seconds)
            row.buckets[math.ceil(math.log(seconds, _GROWTH))] += 1

    def count(self, client: Client, method: str, span: Span) -> Row:
        """Add one to the calls of a row, and return it."""
        max_names = MAX_NAMES
        if len(self._rows) >= MAX_ROWS:
            while self._merge(max_names) > MAX_ROWS // 2 and max_names:
                max_names //= 2
        kind, key = start_of(span)
        path, name = group_of(key)
        row_id = RowId(_path_of(client), method, kind, path)
        if (row := self._rows.get(row_id)) is None:
            row = self._rows[row_id] = Row(name)
        elif row.name != name:
            row.name = common_name(row.name, name)
        row.calls += 1
        if span.key and len(row.keys) < MAX_DISTINCT:
            row.keys.add(hash(span))
        if len(row.addresses) < MAX_DISTINCT:
            row.addresses.add(client.address)
        return row

    def _merge(self, max_names: int) -> int:
        """Merge the rows whose clients or keys differ only by an id. Return how many are left."""
        clients = merge((each.client for each in self._rows), max_names)
        keys = merge((each.keys for each in self._rows), max_names)
        rows: dict[RowId, Row] = {}
        for old_id, row in self._rows.items():
            new_id = old_id._replace(client=clients[old_id.client], keys=keys[old_id.keys])
            if (first := rows.setdefault(new_id, row)) is not row:
                first.absorb(row)
        self._rows = rows
        return len(rows)

    def report(self, limit: int) -> dict[str, Any]:
        """Return the rows with the largest share of the calls, bytes or time, the slowest first."""
        self._merge(MAX_NAMES)
        rows = self._rows.values()
        calls = sum(row.calls for row in rows)
        size = sum(row.size for row in rows) or 1
        seconds = sum(row.seconds for row in rows) or 1

        def share(row_id: RowId) -> float:
            row = self._rows[row_id]
            return max(row.calls / calls, row.size / size, row.seconds / seconds)

        largest = sorted(self._rows, key=share, reverse=True)[:limit]
        largest.sort(key=lambda each: self._rows[each].seconds, reverse=True)
        records = [_record(each, self._rows[each]) for each in largest]
        return {"calls": calls, "rows": records, "omitted_rows": len(rows) - len(records)}


def _method_of(call: Call) -> str:
    if call.rpc.client_streaming:
        detail = "stream" if call.phase == monitor_pb2.CLOSED else call.watch_request
    else:
        detail = "else" if call.succeeded is False else ""
    return f"{call.rpc.name} ({detail})" if detail else call.rpc.name


def _path_of(client: Client) -> Path:
    host, _, port = client.address.rpartition(":")
    return client.user, host, client.process, client.pid or port


def _client_words(path: Path, addresses: set[str]) -> str:
    user, host, process, number = ("*" if each is None else str(each) for each in path)
    address = next(iter(addresses)) if len(addresses) == 1 else f"{host}:*"
    return str(Client(user, address, process, number))


def _record(row_id: RowId, row: Row) -> dict[str, Any]:
    name = printable(as_text(b"".join(row.name)))
    return {
        "client": _client_words(row_id.client, row.addresses),
        "connections": len(row.addresses),
        "method": row_id.method,
        "keys": f"{row_id.kind} {name}" if row_id.kind and name else row_id.kind or name,
        "distinct_keys": len(row.keys),
        "calls": row.calls,
        "errors": row.errors,
        "bytes": row.size,
        "seconds": row.seconds,
        "p99_seconds": row.p99_s(),
    }


def open_watches(
    streams: Iterable[tuple[Client, monitor_pb2.WatchStream]], selected: Filter
) -> list[dict[str, Any]]:
    """Return one record for each client that has watches, the furthest behind first."""
    streams = [
        (client, stream)
        for client, stream in streams
        if selected.selects_client(client)
        and any(map(selected.selects_span, map(Span, stream.key, stream.range_end, strict=True)))
    ]
    paths = merge(_path_of(client) for client, _ in streams)
    by_client = defaultdict[Path, list[monitor_pb2.WatchStream]](list)
    for client, stream in streams:
        by_client[paths[_path_of(client)]].append(stream)
    records: list[dict[str, Any]] = []
    for path, own in by_client.items():
        groups = Totals(selected)
        behind = []
        for stream in own:
            for key, end, lag in zip(stream.key, stream.range_end, stream.behind, strict=True):
                if selected.selects_span(Span(key, end)):
                    groups.count(Client("", ""), "", Span(key, end))
                    behind.append(lag)
        rows = groups.report(MAX_ROWS)["rows"]
        names = (f"{row['keys']} ({row['calls']:,})" for row in rows)
        records.append({
            "client": _client_words(path, {stream.address for stream in own}),
            "streams": len(own),
            "watches": len(behind),
            "behind": max(behind),
            "sent_bytes": sum(stream.sent_bytes for stream in own),
            "keys": listed(names, len(rows)),
        })  # fmt: skip
    return sorted(records, key=lambda each: (each["behind"], each["watches"]), reverse=True)
