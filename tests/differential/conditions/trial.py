"""Runs one scenario on a fresh cluster of one server."""

import contextlib
import os
import shutil
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.system.posix import fcntl
from tests.differential.conditions.clients import PREFIX, Clients, request_timeout_s
from tests.differential.conditions.cluster import ImpairedCluster
from tests.differential.conditions.events import Operator
from tests.differential.conditions.fleet import Fleet
from tests.differential.conditions.scenario import Event, Scenario
from tests.differential.conditions.verdict import Verdict, bound_s, serving_since

FOUNDING_S = 120.0
"""Longest wait for each part of the founding, on a busy machine."""
HEALING_S = 45.0
POLL_S = 0.2
CATCHUP_ENTRIES = 5000
"""The log that both servers keep for slow followers. Older versions of etcd have no flag for it."""


class NoEffect(Exception):
    """A condition or an event did not happen as drawn, so the run proves nothing."""


def run_trial(
    scenario: Scenario, program: Sequence[str], folder: Path, start_lock: Path | None = None
) -> Verdict:
    """Leave the logs in `folder`, and the data too if the server lost a write or did not heal.

    Trials that share the file `start_lock` take turns at their set-up, which needs the most CPU.
    Raises NoEffect, and NotInTime or MemberEnded if the cluster fails before the conditions begin.
    """
    with contextlib.closing(ImpairedCluster(scenario, folder, program)) as cluster:
        verdict = _Trial(cluster, start_lock or folder / "start.lock").run()
    if verdict.healed and not verdict.missing:
        for member in cluster.members:
            shutil.rmtree(member.data_dir, ignore_errors=True)
    return verdict


class _Trial:
    def __init__(self, cluster: ImpairedCluster, start_lock: Path) -> None:
        self._cluster, self._scenario, self._start_lock = cluster, cluster.scenario, start_lock
        self._fleet = Fleet(cluster)
        self._operator = Operator(self._fleet, cluster.scenario)

    def run(self) -> Verdict:
        cluster, event = self._cluster, self._scenario.event
        founders = cluster.ranked(0 if event is Event.FOUND else self._found())
        if event is Event.SNAPSHOT:
            self._leave_behind(founders[1], leader=founders[0])
        cluster.begin_conditions(founders[0])
        self._operator.note(f"the conditions begin; leader m{founders[0]}, followers by number")
        timeout_s = request_timeout_s(self._scenario.election_ms)
        with contextlib.closing(Clients(self._fleet, timeout_s)) as clients:
            if event is not Event.FOUND:
                time.sleep(timeout_s)  # a server may react only once a request has timed out
                self._fleet.read_lists()
            served_after_s = self._await_service(clients, founders)
            if not clients.missing:
                self._require_effects(founders, has_served=served_after_s is not None)
            healed = self._heal(clients)
        return Verdict(served_after_s, sorted(clients.missing), healed, self._operator.notes)

    @contextlib.contextmanager
    def _turn(self) -> Iterator[None]:
        with self._start_lock.open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    def _found(self) -> int:
        """Start a healthy cluster, and return its leader."""
        fleet = self._fleet
        with self._turn():
            self._operator.start(fleet.founders)
            wait_until(
                lambda: all(map(fleet.read_list, fleet.running)), FOUNDING_S, "all listen", POLL_S
            )
        self._cluster.wait_ready(*fleet.founders, timeout_s=FOUNDING_S)
        wait_until(partial(fleet.put, 0, f"{PREFIX}first"), FOUNDING_S, "a put succeeds", POLL_S)
        fleet.leader = self._cluster.leader()
        return fleet.leader

    def _leave_behind(self, follower: int, leader: int) -> None:
        """Kill a follower, and write until no other member has the entries that it lacks."""
        cluster = self._cluster
        self._operator.kill([follower])
        client = cluster.client(leader)
        next_index = client.status().raftIndex + 1
        with self._turn():
            client.put_many([b"filler"] * CATCHUP_ENTRIES)

        def is_compacted() -> bool:
            client.put_many([b"filler"] * 50)
            return all(cluster.first_log_index(i) > next_index for i in self._fleet.running)

        wait_until(is_compacted, FOUNDING_S, "the logs are compacted", POLL_S)

    def _await_service(self, clients: Clients, founders: Sequence[int]) -> float | None:
        """Carry out the event, and return the seconds from its beginning until the service."""
        began = time.monotonic()
        deadline = began + bound_s(self._scenario.event)

        def first_service(numbers: Sequence[int], after: float) -> float | None:
            self._operator.restart_exited()
            moments = (serving_since(clients.rounds[number], after) for number in numbers)
            return min((moment for moment in moments if moment is not None), default=None)

        try:
            numbers = self._operator.carry_out(founders, deadline)
            now = time.monotonic()
            service = partial(first_service, numbers, now)
            return wait_until(service, deadline - now, "the cluster serves", POLL_S) - began
        except NotInTime as error:
            self._operator.note(str(error))
            return None
        finally:
            for number, rounds in clients.rounds.items():
                results = Counter(each.error or "ok" for each in rounds if each.began >= began)
                self._operator.note(f"rounds on m{number}: {dict(results)}")

    def _require_effects(self, founders: Sequence[int], *, has_served: bool) -> None:
        for condition, count in self._cluster.effects().items():
            self._operator.note(f"hits of {condition}: {count}")
            if not count:
                raise NoEffect(f"no effect: {condition}")
        needs_snapshot = has_served and self._scenario.event is Event.SNAPSHOT
        if needs_snapshot and "applied snapshot" not in self._fleet.log(founders[1]):
            raise NoEffect(f"m{founders[1]} caught up without a snapshot")

    def _heal(self, clients: Clients) -> bool:
        """End the conditions, so that a read checks the writes even of a cluster that was down."""
        self._operator.note(f"the conditions end; the machine's load is {os.getloadavg()[0]:.1f}")
        self._cluster.end_conditions()
        ended = time.monotonic()

        def has_read() -> bool:
            self._operator.restart_exited()
            return clients.succeeded_after(ended)

        with contextlib.suppress(NotInTime):
            return wait_until(has_read, HEALING_S, "a round succeeds", POLL_S)
        return False
