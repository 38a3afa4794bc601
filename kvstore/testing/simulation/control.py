"""The `sim` of a control run, in which the test's own faults do nothing."""

from typing import Any

from kvstore.cluster.faults.injection import Injection, Injections
from kvstore.testing.simulation.api import Simulation


class WithoutFaults(Simulation):
    """Each fault pretends to have hit, so that the test goes on as it does with faults."""

    def _skip(self, *_: Any, **__: Any) -> Injection:
        unrecorded = Injections(self._cluster.members, log=lambda _: None)
        return unrecorded.add("nothing", [], unit="call", hits=lambda: 1)

    kill = restart = pause = disconnect = rollback = partition = cut = slow = _skip
    lose_answer = fail = delay = fail_release = nospace = expire_tokens = expire_lease = _skip
    silence_watch = compact_watch = cut_watch = _skip
