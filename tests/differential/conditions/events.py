"""Carries out the event of a scenario, as an operator who retries until the deadline."""

import datetime
import itertools
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import grpc

from kvstore.cluster.faults.signals import kill_together
from kvstore.cluster.processes.launch import wait_until
from tests.differential.conditions.clients import reason, request_timeout_s
from tests.differential.conditions.fleet import Fleet
from tests.differential.conditions.scenario import Event, Scenario
from tests.harness.client import Client

RETRY_S = 1.0
RESTART_S = 3.0
"""The least time between two restarts of a member that exits by itself."""


class Operator:
    """Acts on a fleet, and keeps `notes` with the times of day, for comparison with the logs."""

    def __init__(self, fleet: Fleet, scenario: Scenario) -> None:
        self.notes: list[str] = []
        self._fleet, self._event = fleet, scenario.event
        self._timeout_s = request_timeout_s(scenario.election_ms)
        self._stopped: set[int] = set()
        self._restart_due = 0.0
        adds = scenario.event in (Event.ADD, Event.REPLACE)
        self._newcomer = fleet.cluster.new_member() if adds else None

    def note(self, text: str) -> None:
        self.notes.append(f"{datetime.datetime.now(datetime.UTC):%H:%M:%S} {text}")

    def carry_out(self, founders: Sequence[int], deadline: float) -> Sequence[int]:
        """Return the members of which one must serve. Raises NotInTime if a change never succeeds.

        `founders` is in the order in which conditions select them. Members leave from its end, so
        that the cluster comes to depend on the impaired ones.
        """
        event = self._event
        self.note(f"event: {event}")
        if event is Event.KILL_LEADER:
            self.kill([self._fleet.leader])
        elif event is Event.FOUND:
            self.start(founders)
        elif event is Event.RESTART:
            self.kill(founders)
            self.start(founders)
        elif event is Event.SNAPSHOT:
            self.start([founders[1]])
            self.kill(founders[len(founders) // 2 + 1 :])
            return [founders[1]]
        elif event is Event.REMOVE:
            self._remove(founders[-1], deadline)
        elif event is Event.REPLACE:
            self.kill([founders[-1]])
            self._remove(founders[-1], deadline)
        if self._newcomer is None:
            return [number for number in founders if number not in self._stopped]
        self._add(self._newcomer, deadline)
        return [self._newcomer]

    def start(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            self._stopped.discard(number)
            self._fleet.launch(number)

    def kill(self, numbers: Sequence[int]) -> None:
        self._stopped.update(numbers)
        kill_together([self._fleet.cluster.members[number] for number in numbers])
        self.note("killed " + " ".join(f"m{number}" for number in numbers))

    def restart_exited(self) -> None:
        """Act as a service manager. A joining etcd exits if its peers answer too slowly."""
        if time.monotonic() >= self._restart_due:
            for number in self._fleet.started - self._fleet.running - self._stopped:
                self.note(f"m{number} has exited by itself, and is restarted")
                self._restart_due = time.monotonic() + RESTART_S
                self.start([number])

    def _remove(self, number: int, deadline: float) -> None:
        member_id = self._fleet.ids[number]
        self._stopped.add(number)
        self._change(number, lambda via: via.member_remove(member_id, self._timeout_s), deadline)

    def _add(self, number: int, deadline: float) -> None:
        url = self._fleet.cluster.members[number].peer_url
        self._change(number, lambda via: via.member_add(url, timeout=self._timeout_s), deadline)
        self.start([number])

    def _change(self, number: int, request: Callable[[Client], Any], deadline: float) -> None:
        """Ask the members in turn, until a list shows the change. A timeout may hide a success."""
        fleet, adds = self._fleet, number == self._newcomer
        what = f"{'add' if adds else 'remove'} m{number}"
        in_turn = itertools.cycle(
            sorted(fleet.founders - self._stopped, key=lambda i: i != fleet.leader)
        )

        def attempt() -> bool:
            self.restart_exited()
            via = next(in_turn)
            try:
                members = request(fleet.cluster.client(via)).members
                listed = fleet.note_list((m.ID, m.peerURLs[0], m.isLearner) for m in members)
            except grpc.RpcError as error:
                self.note(f"{what} via m{via}: {reason(error)}")
                listed = fleet.read_list(via)
            fleet.latest = listed or fleet.latest
            return listed is not None and (number in listed.members) == adds

        wait_until(attempt, deadline - time.monotonic(), what, RETRY_S)
        self.note(f"{what}: done")
