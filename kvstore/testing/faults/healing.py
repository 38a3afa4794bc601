"""Ends faults."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore.testing.faults.members import start_again

if TYPE_CHECKING:
    from kvstore.testing.cluster import Cluster


def heal(self: Cluster, *, members: bool = False) -> None:
    """End all faults. Killed and paused members come back only with ``members=True``."""
    self._begin("heal")
    self._injections.heal(lambda fault: fault.name not in ("kill", "pause", "nospace"))
    if self.links is not None:
        self.links.heal()  # a test may have changed them directly
    if members:
        for number in self.numbers:
            if self.members[number].running:  # it may have been paused from outside
                self.resume(number)
        start_again(self, [i for i in self.numbers if not self.members[i].running])
    # Last, because disarming the alarm needs a majority.
    self._injections.heal(lambda fault: fault.name == "nospace" or not fault.active)
