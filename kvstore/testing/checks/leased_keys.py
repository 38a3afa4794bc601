"""Finds each leased key's lifetime, and when it acquired its lock."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.key_history import KeyHistory, LeaseBinding, Version
from kvstore.testing.checks.spans import NEVER
from kvstore.text.key_shapes import key_shape


@dataclass(eq=False, slots=True)
class LeasedKey:
    """A key for as long as it is attached to one lease. A time that has not come is NEVER.

    Attributes:
        call: the call that wrote the key, if that is known.
        held_from: when the key reached the head of its lock's queue; its start if there is none.
        last: the event that deleted the key or changed its lease.
        rewritten: when its key was next written after that.
    """

    binding: LeaseBinding
    call: Call | None
    held_from: int
    last: Version | None = None
    rewritten: int = NEVER

    @property
    def start(self) -> int:
        return self.binding.since.time

    @property
    def end(self) -> int:
        return self.last.change.time if self.last else NEVER

    @property
    def was_put(self) -> bool:
        """Whether a plain Put wrote the key. An exclusive lock would need a Txn with a compare."""
        return self.call is not None and self.call.method == "Put"

    @property
    def may_be_lock(self) -> bool:
        return not self.was_put or self.binding.lock != self.binding.key

    @property
    def shape(self) -> bytes:
        """The lock's name without numbers, which identifies a call site in the program."""
        return key_shape(self.binding.lock)


def of(history: KeyHistory) -> list[LeasedKey]:
    return sorted(_unsorted(history), key=lambda each: each.binding.since.revision)


def _unsorted(history: KeyHistory) -> Iterator[LeasedKey]:
    leased = [v for v in history.in_order if v.change.lease or v.ended]
    by_revision = {version.change.revision: version for version in leased}
    held_from = {
        id(holder): by_revision[revision].change.time
        for handovers in history.handovers.values()
        for revision, holder in handovers
    }

    def leased_key(binding: LeaseBinding, last: Version | None, rewritten: int) -> LeasedKey:
        call = by_revision[binding.since.revision].call
        return LeasedKey(binding, call, held_from.get(id(binding), NEVER), last, rewritten)

    yield from (leased_key(each, None, NEVER) for each in history.bindings.values())
    for key in dict.fromkeys(version.change.key for version in leased):
        for version, following in pairwise([*history.versions[key], None]):
            if version and version.ended:
                rewritten = following.change.time if following else NEVER
                yield leased_key(version.ended, version, rewritten)
