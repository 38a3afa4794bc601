"""Writes the records of a file in three steps: read all, compare all, then write in batches.

The records wait in a temporary SQLite file, so memory does not grow with them. Each batch is a
transaction that fails if one of its keys has changed since the comparison.
"""

import contextlib
import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from kvstore.client import Client, Get, InvalidRequest, Key, OutcomeUnknown, Put
from kvstore.client.txn import Operations, R
from kvstore.text.words import count, quoted
from kvstore.transfer.batches import Row, in_batches
from kvstore.transfer.records import BadFile, NeedsOption, Record

ATTEMPTS: Final = 10
"""Most attempts for a batch whose keys keep changing, or whose responses keep getting lost."""
MAX_KEYS_IN_MESSAGE: Final = 5


class Conflict(Exception):
    """The cluster has different values for some imported keys. The message names a few."""


class Importer:
    """The state and counters of one ``kvstore import``.

    Attributes:
        total: the keys to import, which are `new`, `different` or `equal` in the cluster.
        leased: the keys that were left out because they had a lease.
    """

    def __init__(self, progress: Callable[[str, int, int], None]) -> None:
        self.total = self.leased = self.new = self.different = self.equal = self.written = 0
        self._progress = progress
        self._differing: list[bytes] = []
        self._db = sqlite3.connect("")
        self._db.execute("create table rows (key blob primary key, value blob, line, revision)")
        self._db.execute("create table omitted (key blob, listing)")
        self._listings_with_values: set[int] = set()

    def close(self) -> None:
        self._db.close()

    def read(self, records: Iterable[Record], *, leased: bool) -> None:
        """Store all records. Raises BadFile, and OSError if the temporary disk is full."""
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
                first, first_line = self._run(
                    "select value, line from rows where key = ?", key
                ).fetchone()
                if first != value:
                    raise BadFile(
                        f"line {line}: {quoted(key)} has another value in line {first_line}"
                    )

    def _run(self, statement: str, *values: object) -> sqlite3.Cursor:
        try:
            return self._db.execute(statement, values)
        except sqlite3.OperationalError as error:
            raise OSError(f"cannot keep the keys in a temporary file (TMPDIR): {error}") from None

    def compare(self, client: Client) -> None:
        """Count the keys that would change, and check that the server would accept the writes."""

        def compare(batch: list[Row]) -> None:
            changed = self._changed(client, batch)
            existing = [row for row in changed if row.compared_revision]
            for row in existing:
                self._run(
                    "update rows set revision = ? where key = ?", row.compared_revision, row.key
                )
            for key in {row.key for row in batch} - {row.key for row in changed}:
                self._run("delete from rows where key = ?", key)
            self._differing += [row.key for row in existing][
                : MAX_KEYS_IN_MESSAGE - len(self._differing)
            ]
            self.new += len(changed) - len(existing)
            self.different += len(existing)
            self.equal += len(batch) - len(changed)
            self._progress("Comparing", self.new + self.different + self.equal, self.total)

        in_batches(self.rows(), compare)
        by_size = "select * from rows order by 2 * length(key) + length(value) desc limit 1"
        for row in map(Row._make, self._run(by_size)):
            try:
                _dry_run(client, row.key, Put(row.key, row.value), ())
            except InvalidRequest as error:
                raise BadFile(f"line {row.line}: the server refuses this value ({error})") from None

    def require_values(self) -> None:
        """After `compare`, raise BadFile if a key to write is from a listing without any value."""
        query = "select listing, min(line) from omitted join rows using (key) group by listing"
        for listing, line in self._run(query):
            if listing not in self._listings_with_values:
                raise NeedsOption(
                    f"line {line}: this listing has no values, as with --keys-only. If they are"
                    " all empty, pass --empty-values"
                )

    def _changed(self, client: Client, batch: list[Row]) -> list[Row]:
        """Return the rows that are new or differ, and check write permission with a dry run."""
        puts = [Put(row.key) for row in batch]
        gets = [Get(row.key) for row in batch]
        entries = _dry_run(client, batch[0].key, puts, gets)
        return [
            row._replace(compared_revision=entry.mod_revision if entry else 0)
            for row, entry in zip(batch, entries, strict=True)
            if entry is None or entry.value != row.value
        ]

    def conflicts(self) -> str:
        names = ", ".join(map(quoted, self._differing))
        if self.different > MAX_KEYS_IN_MESSAGE:
            names += ", ..."
        return f"the cluster has other values for {count(self.different, 'key')} ({names})"

    def write(self, client: Client, *, overwrite: bool) -> None:
        """Write the new and the changed keys. Raises Conflict, ClientError."""

        def write(batch: list[Row]) -> None:
            remaining = batch
            for attempt in range(1, ATTEMPTS + 1):
                conditions = [
                    Key(row.key).mod_revision == row.compared_revision for row in remaining
                ]
                try:
                    if not remaining or client.txn(
                        *conditions, then=[Put(r.key, r.value) for r in remaining]
                    ):
                        break
                except OutcomeUnknown:
                    if attempt == ATTEMPTS:
                        raise
                remaining = self._changed(client, remaining)
                if not overwrite and (
                    conflicting := [row.key for row in remaining if row.compared_revision]
                ):
                    raise Conflict(f"{quoted(conflicting[0])} got another value during the import")
            else:
                raise Conflict(f"{quoted(batch[0].key)} or a key near it keeps changing")
            self.written += len(batch)
            self._progress("Writing", self.written, self.new + self.different)

        in_batches(self.rows(), write)

    def rows(self) -> Iterator[Row]:
        """Return the rows by key. SQLite lets the caller change or delete those that it has."""
        return map(Row._make, self._run("select * from rows order by key"))


def _dry_run(client: Client, key: bytes, puts: Operations[R], gets: Operations[R]) -> list[R]:
    """Run `gets` and return their results. The server validates `puts` but never applies them."""
    for _ in range(ATTEMPTS - 1):
        with contextlib.suppress(OutcomeUnknown):
            return client.txn(Key(key).version == -1, then=puts, otherwise=gets).results
    return client.txn(Key(key).version == -1, then=puts, otherwise=gets).results
