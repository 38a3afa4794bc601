"""Mutants of scheduling: work that overruns its time slice, or exposes a half-applied entry."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final

from jepsen.simulator.draws import MANY_LEASES
from kvstore.server.client_port.site import Site
from kvstore.server.mvcc.steps import Steps
from kvstore.server.mvcc.store import Store
from kvstore.server.node.state_machine import StateMachine
from kvstore.server.watch.hub import WatchHub
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Sim, mutant

BUDGET: Final = "an iteration keeps its budget"
RESPONSES: Final = ("answers agree with the history", "a compare tells the truth")
SLOW: Final = Sim(
    around=RandomConfig(step_s=0.005, slice_keys=1, burst=40, value_bytes=100), transactors=2
)
"""A simulation in which each step fills a time slice, so every multi-key entry pauses midway."""
WATCHED: Final = replace(SLOW, members=1, watchers=12)
PIPELINED: Final = Sim(around=RandomConfig(step_s=0.005, http2=True, leases=MANY_LEASES))
"""A simulation in which a client sends many requests in one packet."""


@mutant("applying leaves time for heartbeats", "scenario 36", BUDGET, hunt=SLOW)
def applying_ignores_the_budget(patch: Patches) -> None:
    @patch.around(StateMachine, "_apply_entries")
    def apply(original: Any, self: StateMachine) -> Steps[None]:
        has_time, self._has_time = self._has_time, lambda: True
        try:
            yield from original(self)
        finally:
            self._has_time = has_time


@mutant("events for watchers leave time for heartbeats", "scenario 36", BUDGET, hunt=SLOW)
def fan_out_ignores_the_budget(patch: Patches) -> None:
    @patch.instead(StateMachine, "_publish")
    def publish(self: StateMachine) -> Iterable[None]:
        for _ in self.publish():
            pass
        return ()


@mutant("requests leave time for heartbeats", "scenario 36", BUDGET, hunt=PIPELINED)
def requests_ignore_the_budget(patch: Patches) -> None:
    @patch.around(Site, "serve")
    def serve(original: Any, self: Site, connection: Any, scheduler: Any, *, secure: bool) -> Any:
        return original(self, connection, None, secure=secure)


@mutant("readers see all of an entry or none", "TXN-17", *RESPONSES, "stale read or write",
        "acknowledged writes are there", hunt=SLOW)  # fmt: skip
def readers_see_half_an_entry(patch: Patches) -> None:
    patch.set(Store, "pause_write", lambda self: None)
    patch.set(Store, "resume_write", lambda self: None)


@mutant("readers do not trust the index of a paused entry", "TXN-17", *RESPONSES, hunt=SLOW)
def readers_trust_a_half_written_index(patch: Patches) -> None:
    newest: dict[Store, int] = {}

    @patch.instead(Store, "pause_write")
    def pause(self: Store) -> None:
        newest[self], self.newest = self.newest, self.revision

    @patch.instead(Store, "resume_write")
    def resume(self: Store) -> None:
        self.newest = newest.pop(self)


@mutant("a crash finds all of an entry or none", "TXN-17, scenario 22",
        "a commit has whole entries", hunt=SLOW)  # fmt: skip
def commit_in_the_middle_of_an_entry(patch: Patches) -> None:
    @patch.instead(StateMachine, "between_entries")
    def at_once(self: StateMachine, look: Any) -> None:
        unfinished, self.unfinished = self.unfinished, False
        look()
        self.unfinished = unfinished


@mutant("progress is not behind the events sent before it", "WCH-38", "watch delivery",
        hunt=WATCHED)  # fmt: skip
def progress_in_the_middle_of_a_fan_out(patch: Patches) -> None:
    patch.set(WatchHub, "progress_later", lambda self, stream: False)


@mutant("progress waits for the events that it covers", "WCH-38", "watch delivery", hunt=WATCHED)
def progress_ahead_of_a_fan_out(patch: Patches) -> None:
    patch.set(WatchHub, "progress_later", lambda self, stream: False)
    patch.set(WatchHub, "published", property(lambda self: self.store_revision))
