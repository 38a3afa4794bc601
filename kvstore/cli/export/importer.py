"""Writes the records of a file in three steps: read all, compare all, then write in batches.

The records wait in a temporary SQLite file, so memory does not grow with them. Each batch is a
transaction that fails if one of its keys has changed since the comparison.
"""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from kvstore.cli.export.records import BadFile, Record
from kvstore.client import Client, Get, InvalidRequest, Key, OutcomeUnknown, Put
from kvstore.client.txn import Operations, R
from kvstore.text.words import count, quoted

BATCH_KEYS: Final = 128
"""The default of ``--max-txn-ops``. A batch that a server refuses as too large is halved."""
BATCH_BYTES: Final = 1 << 19
ATTEMPTS: Final = 10
"""For a batch whose keys others keep changing, or whose answers keep getting lost."""
KEYS_NAMED: Final = 5


class Conflict(Exception):
    """Keys have other values in the cluster; the text names some."""


class _Row(NamedTuple):
    key: bytes
    value: bytes
    line: int
    seen: int
    """The key's ``mod_revision`` in the cluster, or 0 if it is missing."""


class Importer:
    """One import.

    Attributes:
        total: the keys to import, which are `new`, `different` or `equal` in the cluster.
        leased: the keys that were left out because they had a lease.
    """

    def __init__(self, progress: Callable[[str, int, int], None]) -> None:
        self.total = self.leased = self.new = self.different = self.equal = self.written = 0
        self._progress, self._batch_keys = progress, BATCH_KEYS
        self._differing: list[bytes] = []
        self._db = sqlite3.connect("")
        self._db.execute("create table rows (key blob primary key, value blob, line, seen)")
        self._db.execute("create table omitted (key blob, listing)")
        self._listings_with_values: set[int] = set()

    def close(self) -> None:
        self._db.close()

    def read(self, records: Iterable[Record], *, leased: bool) -> None:
        """Take all records. Raises BadFile, and OSError if there is no room for them."""
        for key, value, has_lease, line, omitted, listing in records:
            if not omitted:
                self._listings_with_values.add(listing)
            elif listing not in self._listings_with_values:
                self._run("insert into omitted values (?, ?)", key, listing)
            if has_lease and not leased:
                self.leased += 1
            elif self._run(
                "insert or ignore into rows values (?, ?, ?, 0)", key, value, line
            ).rowcount:
                self.total += 1
                self._progress("Reading", self.total, 0)
            else:
                first, at = self._run("select value, line from rows where key = ?", key).fetchone()
                if first != value:
                    raise BadFile(f"line {line}: {quoted(key)} has another value in line {at}")

    def _run(self, statement: str, *values: object) -> sqlite3.Cursor:
        try:
            return self._db.execute(statement, values)
        except sqlite3.OperationalError as error:
            raise OSError(f"cannot keep the keys in a temporary file (TMPDIR): {error}") from None

    def compare(self, client: Client) -> None:
        """Count what would change, and make sure that the server would accept it."""

        def compare(batch: list[_Row]) -> None:
            changed = self._changed(client, batch)
            existing = [row for row in changed if row.seen]
            for row in existing:
                self._run("update rows set seen = ? where key = ?", row.seen, row.key)
            for key in {row.key for row in batch} - {row.key for row in changed}:
                self._run("delete from rows where key = ?", key)
            self._differing += [row.key for row in existing][: KEYS_NAMED - len(self._differing)]
            self.new += len(changed) - len(existing)
            self.different += len(existing)
            self.equal += len(batch) - len(changed)
            self._progress("Comparing", self.new + self.different + self.equal, self.total)

        self._in_batches(compare)
        by_size = "select * from rows order by 2 * length(key) + length(value) desc limit 1"
        for row in map(_Row._make, self._run(by_size)):
            try:
                _without_effect(client, row.key, Put(row.key, row.value), ())
            except InvalidRequest as error:
                raise BadFile(f"line {row.line}: the server refuses this value ({error})") from None

    def require_values(self) -> None:
        """After `compare`, raise BadFile if a key to write is from a listing without any value."""
        query = "select listing, min(line) from omitted join rows using (key) group by listing"
        for listing, line in self._run(query):
            if listing not in self._listings_with_values:
                raise BadFile(
                    f"line {line}: this listing has no values, as with --keys-only. If they are"
                    " all empty, pass --empty-values"
                )

    def _changed(self, client: Client, batch: list[_Row]) -> list[_Row]:
        """Return the rows that the cluster lacks. The puts never run, but need the permission."""
        puts, gets = [Put(row.key) for row in batch], [Get(row.key) for row in batch]
        entries = _without_effect(client, batch[0].key, puts, gets)
        return [
            row._replace(seen=entry.mod_revision if entry else 0)
            for row, entry in zip(batch, entries, strict=True)
            if entry is None or entry.value != row.value
        ]

    def conflicts(self) -> str:
        """Say which keys have other values."""
        names = ", ".join(map(quoted, self._differing)) + ", ..." * (self.different > KEYS_NAMED)
        return f"the cluster has other values for {count(self.different, 'key')} ({names})"

    def write(self, client: Client, *, overwrite: bool) -> None:
        """Write what has to change. Raises Conflict, ClientError."""

        def write(batch: list[_Row]) -> None:
            left = batch
            for attempt in range(1, ATTEMPTS + 1):
                guards = [Key(row.key).mod_revision == row.seen for row in left]
                try:
                    if not left or client.txn(*guards, then=[Put(r.key, r.value) for r in left]):
                        break
                except OutcomeUnknown:
                    if attempt == ATTEMPTS:
                        raise
                left = self._changed(client, left)
                if not overwrite and (taken := [row.key for row in left if row.seen]):
                    raise Conflict(f"{quoted(taken[0])} got another value during the import")
            else:
                raise Conflict(f"{quoted(batch[0].key)} or a key near it keeps changing")
            self.written += len(batch)
            self._progress("Writing", self.written, self.new + self.different)

        self._in_batches(write)

    def _in_batches(self, work: Callable[[list[_Row]], None]) -> None:
        after = b""
        while batch := list(self._batch(after)):
            try:
                work(batch)
            except InvalidRequest as error:
                if len(batch) == 1:
                    raise BadFile(
                        f"line {batch[0].line}: the server refuses it ({error})"
                    ) from None
                self._batch_keys = len(batch) // 2
            else:
                after = batch[-1].key

    def _batch(self, after: bytes) -> Iterator[_Row]:
        size, query = 0, "select * from rows where key > ? order by key limit ?"
        for number, row in enumerate(map(_Row._make, self._run(query, after, self._batch_keys))):
            size += 2 * len(row.key) + len(row.value)
            if number and size > BATCH_BYTES:
                return
            yield row


def _without_effect(
    client: Client, key: bytes, puts: Operations[R], gets: Operations[R]
) -> list[R]:
    """Return the results of the reads, from a transaction whose condition cannot hold."""
    for _ in range(ATTEMPTS - 1):
        with contextlib.suppress(OutcomeUnknown):
            return client.txn(Key(key).version == -1, then=puts, otherwise=gets).results
    return client.txn(Key(key).version == -1, then=puts, otherwise=gets).results
