"""The rules that only kvstore must keep, because etcd does not promise them.

Every server gets the same requests. A verdict on another server names the rules that it skipped.
"""

from collections.abc import Sequence
from typing import Final

from jepsen.checkers import watchers
from jepsen.checkers.metadata import LOCAL_READ
from jepsen.checkers.watch import details_of
from jepsen.history import CallCount, Op, Record

_OF_WATCHES: Final = (
    "a watch from now shows no event up to the revision of its first response",
    "a watch from a negative revision is refused",
    "a compaction spares a watch whose reported progress has passed it",
)
_OF_READS: Final = ("LeaseTimeToLive and MemberList are up to date without a write before them",)
_OF_WRITES: Final = ("a write that is refused for lack of space has changed nothing",)


def skipped_rules(records: Sequence[Record]) -> list[str]:
    """Return the rules that the checkers do not apply to this history."""
    ops = [record for record in records if isinstance(record, Op)]
    watches = (op for op in ops if op.workload == watchers.CHECKER and op.f == "watch")
    skipped: list[str] = []
    if any(not details_of(op).is_kvstore for op in watches):
        skipped += _OF_WATCHES
    if any(op.f == LOCAL_READ for op in ops):
        skipped += _OF_READS
    if any(isinstance(record, CallCount) and not record.is_kvstore for record in records):
        skipped += _OF_WRITES
    return skipped
