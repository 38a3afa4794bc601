"""The rows that a failure's timeline may show: the log's entries, and one for each revision."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Final

from kvstore.api.operations import Txn
from kvstore.api.sentences import MAX_ITEMS
from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.key_history import KeyHistory, Version, lock_of
from kvstore.cluster.recording.sentences import changed, request_text
from kvstore.testing.report.program_log import Entry, Kind

MAX_CONDITION: Final = 80
"""The most characters of a Txn's compares that the row of its write quotes."""


@dataclass(slots=True, eq=False)
class Row:
    """An entry, and the facts by which it is chosen.

    Attributes:
        versions: the events of the revision that the row stands for.
        is_extra: it stands for no entry of the log, so a gap does not count it.
    """

    entry: Entry
    call: Call | None = None
    versions: Sequence[Version] = ()
    is_extra: bool = False

    @property
    def keys(self) -> list[bytes]:
        """The keys that the row wrote, or else the keys that its call names."""
        if self.versions or self.call is None:
            return [version.change.key for version in self.versions]
        return [each.key for each in self.call.operations()]

    @property
    def only_reads(self) -> bool:
        return self.call is not None and self.call.only_reads

    @property
    def is_upkeep(self) -> bool:
        """Whether it only maintains a lease, a lock or a connection, as client libraries do."""
        if self.versions:
            return all(map(_is_named_after_its_lease, self.versions))
        if self.call is None:
            return False
        if self.call.watches:
            return self.entry.kind is Kind.CALL  # the ordinary end of a watch
        operations = self.call.operations(all_branches=True)
        is_lock = any(lock_of(each.key, each.lease) != each.key for each in operations)
        return is_lock or not operations


def _is_named_after_its_lease(version: Version) -> bool:
    key = version.change.key
    return lock_of(key, version.ended.lease if version.ended else version.change.lease) != key


def rows(entries: Sequence[Entry], history: KeyHistory, cited: Collection[Call]) -> list[Row]:
    """Return the rows in order of time. Each revision is in the `versions` of exactly one."""
    first_leader = next((entry for entry in entries if entry.kind is Kind.LEADER), None)
    listed = []
    for entry in entries:
        call = entry.what if isinstance(entry.what, Call) else None
        # Omit noise: the clients' automatic health checks, and the initial election.
        if entry is not first_leader and not (call and call.method == "Check"):
            listed.append(Row(entry, call))
    last_rows = {row.call: row for row in listed if row.call}
    notices = {row.entry.time: row for row in reversed(listed) if row.entry.kind is Kind.LEASE}
    for versions in _revisions(history):
        first = versions[0]
        own = last_rows.get(first.call) if first.call else None
        if first.expired:
            own = notices.get(first.change.time)
        if own is None or own.versions:
            listed.append(Row(_entry(versions), first.call, versions, is_extra=True))
        elif own.entry.kind is Kind.CALL and own.call not in cited:
            own.entry = _entry(versions)
            own.versions = versions
        elif own.call is None or own.entry.kind is Kind.LATE or own.call.method == "Put":
            own.versions = versions
        else:  # the call's own row is long, and may not say which branch ran
            listed.append(Row(_entry(versions), first.call, versions, is_extra=True))
    return sorted(listed, key=lambda row: (row.entry.time, row.entry.kind is Kind.FAILURE))


def _revisions(history: KeyHistory) -> Iterator[list[Version]]:
    return (list(own) for _, own in groupby(history.in_order, lambda each: each.change.revision))


def _entry(versions: Sequence[Version]) -> Entry:
    first = versions[0]
    what = ", ".join(changed(version.change) for version in versions[:MAX_ITEMS])
    if more := len(versions[MAX_ITEMS:]):
        what += f" and {more:,} more"
    text = f"{what} at revision {first.change.revision}"
    if (call := first.call) is None:
        return Entry(first.change.time, Kind.CALL, "store", "ok", f"{text}, by {first.writer}")
    if first.change.lease:
        text += f", with lease {first.change.lease:x}"
    if isinstance(txn := call.request, Txn) and txn.compares and txn.succeeded:
        condition = request_text(replace(call, request=Txn(txn.compares)))
        text += f", {condition if len(condition) <= MAX_CONDITION else 'guarded by a compare'}"
    return Entry(first.change.time, Kind.CALL, first.writer, "ok", text)
