"""Chooses which of the writes that were applied without a response the report shows."""

from collections.abc import Iterable, Sequence

from kvstore.cluster.recording.unanswered import UnansweredWrite
from kvstore.text.words import count


def choose(
    writes: Sequence[UnansweredWrite], keys: Iterable[bytes], most: int
) -> tuple[list[UnansweredWrite], list[UnansweredWrite]]:
    """Return up to `most` writes, and the others. `keys` are the keys that the failure is about."""
    suspects = set(keys)

    def rank(write: UnansweredWrite) -> tuple[bool, ...]:
        on_suspect = any(change.key in suspects for change in write.changes)
        return on_suspect, write.overwritten is not None, write.late_ns > 0

    # The sort is stable, so ties go to the earliest writes, which are the likeliest root cause.
    ranked = sorted(writes, key=rank, reverse=True)
    return ranked[:most], ranked[most:]


def left_out(writes: Sequence[UnansweredWrite]) -> str:
    """Return a sentence that counts the writes that were not chosen."""
    late_count = sum(write.late_ns > 0 for write in writes)
    late_note = f", {late_count:,} of them after the call had ended" if late_count else ""
    more = count(len(writes), "more write was", "more writes were")
    return f"{more} applied without an answer{late_note}."
