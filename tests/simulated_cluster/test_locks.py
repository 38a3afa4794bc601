"""Locks whose clients give up, ask again and ask twice, while members stand still.

What must hold whatever they do: a lock that was granted stays until its client unlocks it, one
client holds it at a time, and nobody waits for a client that wants nothing any more.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

import pytest

from jepsen.simulator.calls import unary
from kvstore.api.errors import ELECTION_NOT_LEADER, LOCK_SESSION_EXPIRED, Status
from kvstore.pb import election_pb2, lock_pb2
from kvstore.server.scheduling.scheduler import BUDGET_S
from kvstore.server.services import waiters
from kvstore.testing.simulation.machines.node import REQUEST_TIMEOUT_S, Node
from kvstore.testing.simulation.machines.rpc import OK, Exchange
from tests.harness.scenario import Scenario
from tests.harness.scenario_leases import grant, revoke

LOCK, UNLOCK = "/v3lockpb.Lock/Lock", "/v3lockpb.Lock/Unlock"
CAMPAIGN = "/v3electionpb.Election/Campaign"
NAME = b"l"
CLIENTS = 3
LEASES = 12
"""Of each client."""
RUN_S = 60.0
SETTLE_S = 15.0


class Client:
    """Takes the lock again and again with one lease, without patience and in no good manners.

    It takes the next lease when it does not know whether it has unlocked the key: that may happen
    later, and then to a new key of the same name.
    """

    def __init__(self, scenario: Scenario, leases: Sequence[int], random: Random) -> None:
        self.held = 0
        """The revision that created the key while the lock is held."""
        self.granted = 0
        self.stopped = False
        self._scenario = scenario
        self._leases = list(leases)
        self._random = random
        self._calls: dict[Exchange, None] = {}
        self._rest()

    @property
    def key(self) -> bytes:
        return NAME + b"/%x" % self._leases[-1]

    def _after(self, seconds: float, work: Callable[[], None]) -> None:
        self._scenario.simulation.loop.after(seconds, f"client of {self.key!r}", work)

    def _rest(self) -> None:
        self._after(self._random.expovariate(5), self._ask)

    def _ask(self) -> None:
        """Ask one member or two, and give up after a while or never."""
        if self.stopped:
            return
        for node in self._random.choices(self._scenario.nodes, k=self._random.choice((1, 1, 2))):
            self._lock(node, self._granted)
        if self._random.random() < 0.7:
            self._after(self._random.expovariate(4), partial(self._give_up, dict(self._calls)))

    def _lock(self, node: Node, granted: Callable[[], None]) -> None:
        def done(status: Status, _: bytes) -> None:
            self._calls.pop(exchange, None)
            if status == OK:
                granted()
            elif not self._calls and not self.held:
                self._rest()

        request = lock_pb2.LockRequest(name=NAME, lease=self._leases[-1]).SerializeToString()
        timeout_s = self._random.choice((0.0, 0.0, 0.1, 1.0))
        loop = self._scenario.simulation.loop
        exchange = unary(loop, node, LOCK, "client", request, done, timeout_s=timeout_s)
        self._calls[exchange] = None

    def _give_up(self, calls: dict[Exchange, None]) -> None:
        given_up = [call for call in calls if call in self._calls]
        for call in given_up:
            del self._calls[call]
            call.cancel()
        if given_up and not self._calls and not self.held:
            self._rest()

    def _granted(self) -> None:
        """Hold the lock for a while; drop the slower call at once or later, or ask once more."""
        if self.held:
            return
        checks = self._scenario.simulation.checks
        kv = checks.value_at(self.key, len(checks.revisions) + 1)
        assert kv is not None, f"{self.key!r} was granted, and is gone"
        self.held = kv.create_revision
        self.granted += 1
        random = self._random
        if random.random() < 0.5:
            self._after(random.expovariate(50), partial(self._give_up, dict(self._calls)))
        if random.random() < 0.3:
            self._lock(random.choice(self._scenario.nodes), lambda: None)
            self._after(random.expovariate(100), partial(self._give_up, dict(self._calls)))
        self._after(random.expovariate(2), self._unlock)

    def _unlock(self) -> None:
        self._give_up(dict(self._calls))
        self.held = 0
        self._try_to_unlock(clear=True)

    def _try_to_unlock(self, *, clear: bool) -> None:
        def done(status: Status, _: bytes) -> None:
            if status != OK:
                self._after(0.1, partial(self._try_to_unlock, clear=False))
                return
            if not clear:
                self._leases.pop()
            self._rest()

        node = self._random.choice(self._scenario.nodes)
        request = lock_pb2.UnlockRequest(key=self.key).SerializeToString()
        unary(self._scenario.simulation.loop, node, UNLOCK, "client", request, done, timeout_s=1.0)


def disturb(scenario: Scenario, random: Random, until: float) -> None:
    """Let members stand still, and cut links, until a time."""
    loop, network = scenario.simulation.loop, scenario.simulation.network
    if loop.now >= until:
        network.heal()
        return
    node, other = random.sample(scenario.nodes, 2)
    match random.randrange(4):
        case 0 | 1:
            node.pause(random.expovariate(1))
        case 2:
            scenario.isolate(node)
        case 3:
            network.cut(node.id, other.id)
    loop.after(random.expovariate(1), "heals", network.heal)
    loop.after(random.expovariate(0.5), "disturbs", partial(disturb, scenario, random, until))


# Scenarios: one lease, and calls that do not know of each other.


@pytest.fixture(params=range(3))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    """Three members, and a lease 1."""
    scenario = Scenario(request.param)
    grant(scenario, 1)
    grant(scenario, 2)
    return scenario


class Asked:
    """One call for the lock, or a campaign for a seat."""

    def __init__(
        self,
        scenario: Scenario,
        node: Node,
        lease: int,
        value: bytes | None = None,
        timeout_s: float = 0,
    ) -> None:
        self.status: Status | None = None
        self.response = b""
        if value is None:
            path, request = LOCK, lock_pb2.LockRequest(name=NAME, lease=lease).SerializeToString()
        else:
            path = CAMPAIGN
            campaign = election_pb2.CampaignRequest(name=NAME, lease=lease, value=value)
            request = campaign.SerializeToString()
        loop = scenario.simulation.loop
        self._exchange = unary(loop, node, path, "client", request, self._done, timeout_s=timeout_s)

    def _done(self, status: Status, response: bytes) -> None:
        self.status, self.response = status, response

    def cancel(self) -> None:
        self._exchange.cancel()


def granted(scenario: Scenario, node: Node, lease: int) -> Asked:
    call = Asked(scenario, node, lease)
    scenario.until(lambda: call.status is not None)
    assert call.status == OK
    return call


def keys(scenario: Scenario) -> list[bytes]:
    """The line as the cluster has it."""
    checks = scenario.simulation.checks
    return [kv.key for kv in checks.range_at(b"l/", b"l0", len(checks.revisions) + 1)]


def waits(scenario: Scenario, *leases: int) -> None:
    """Wait for a line of these leases."""
    scenario.until(lambda: keys(scenario) == [b"l/%x" % lease for lease in leases])


def test_a_grant_on_a_lagging_member_has_a_higher_revision_than_the_one_before(scenario):
    """CON-06: the member learns of the call's key and of the holder's release at once."""
    lagging = scenario.followers[0]
    granted(scenario, scenario.leader, 1)
    grant(scenario, 3)
    second = Asked(scenario, scenario.leader, 2)
    waits(scenario, 1, 2)
    scenario.simulation.network.cut(scenario.leader.id, lagging.id)
    third = Asked(scenario, lagging, 3)
    waits(scenario, 1, 2, 3)
    revoke(scenario, 1)
    scenario.until(lambda: second.status == OK)
    revoke(scenario, 2)
    scenario.simulation.network.heal()
    scenario.until(lambda: third.status == OK)
    earlier, later = (lock_pb2.LockResponse.FromString(call.response) for call in (second, third))
    assert later.header.revision > earlier.header.revision


@pytest.mark.parametrize(
    ("value", "refusal"), [(None, LOCK_SESSION_EXPIRED), (b"v", ELECTION_NOT_LEADER)]
)
def test_a_member_grants_nothing_that_it_cannot_confirm(scenario, value, refusal):
    """CON-05: its own store has the call first in line, while another client holds the lock."""
    lagging = scenario.followers[0]
    call = Asked(scenario, lagging, 1, value)
    scenario.until(lambda: lagging.store.get(b"l/1") is not None)
    scenario.isolate(lagging)
    revoke(scenario, 1)
    granted(scenario, scenario.leader, 2)
    scenario.run(2 * REQUEST_TIMEOUT_S)
    assert call.status is None
    scenario.simulation.network.heal()
    scenario.until(lambda: call.status is not None)
    assert call.status == refusal


def test_of_many_locks_taken_at_once_a_turn_of_the_event_loop_takes_a_few(
    scenario: Scenario,
) -> None:
    """Heartbeats leave in between."""
    leader, count, a_turn = scenario.leader, 80, 8
    loop, propose, calls = scenario.simulation.loop, leader.member.propose, []
    proposed: Counter[int] = Counter()

    def propose_slowly(*arguments: Any) -> int:
        leader.processor.slow_step(BUDGET_S / a_turn)
        proposed[loop.events] += 1
        return propose(*arguments)

    def begin() -> None:
        for number in range(count):
            request = lock_pb2.LockRequest(name=b"%d" % number).SerializeToString()
            call = leader.parts.router.invoke(LOCK, {}, request)
            calls.append(leader.aio.create_task(call))

    leader.member.propose = propose_slowly  # type: ignore[method-assign, assignment]
    leader.aio.call_soon(begin)
    scenario.until(lambda: bool(calls) and all(call.done() for call in calls))
    assert proposed.total() >= count
    assert max(proposed.values()) <= a_turn


def test_a_call_given_up_at_a_member_that_lags_leaves_the_lock_to_another_call(
    scenario: Scenario,
) -> None:
    """CON-06: its member hears of the request, and that nobody wants it any more, afterwards."""
    lagging, other = scenario.followers
    lagging.pause(1.0)
    first = Asked(scenario, lagging, 1)
    scenario.run(0.1)
    first.cancel()
    granted(scenario, other, 1)
    scenario.run(5.0)
    assert keys(scenario) == [b"l/1"]


def test_the_slower_of_two_calls_can_be_dropped_at_any_moment(scenario: Scenario) -> None:
    """CON-06: the client holds the lock through the other member."""
    for wait_ms in range(0, 12, 2):
        granted(scenario, scenario.leader, 1)
        slower = Asked(scenario, scenario.followers[0], 1)
        scenario.run(wait_ms / 1000)
        slower.cancel()
        scenario.run(1.0)
        assert keys(scenario) == [b"l/1"]


def test_of_two_calls_at_one_member_the_one_that_is_dropped_takes_nothing(
    scenario: Scenario,
) -> None:
    """CON-06: they wait side by side, one is granted the lock while the other is given up."""
    node = scenario.followers[0]
    granted(scenario, node, 2)
    calls = [Asked(scenario, node, 1), Asked(scenario, node, 1)]
    waits(scenario, 1, 2)
    unlock = lock_pb2.UnlockRequest(key=b"l/2").SerializeToString()
    unary(scenario.simulation.loop, node, UNLOCK, "client", unlock, lambda status, _: None)
    scenario.until(lambda: any(call.status for call in calls))
    for call in calls:
        call.cancel()
    scenario.run(1.0)
    assert keys(scenario) == [b"l/1"]


def test_calls_given_up_at_all_members_in_an_outage_leave_no_key(scenario: Scenario) -> None:
    """CON-06: though what they wrote takes place long after the request time-out."""
    for node in scenario.nodes:
        scenario.isolate(node)
    calls = [Asked(scenario, node, 1, timeout_s=0.5) for node in scenario.nodes]
    scenario.until(lambda: all(call.status for call in calls))
    scenario.run(3 * REQUEST_TIMEOUT_S)
    scenario.simulation.network.heal()
    granted(scenario, scenario.leader, 2)
    scenario.run(5.0)
    assert keys(scenario) == [b"l/2"]


def test_a_write_that_takes_place_after_the_time_out_is_undone(scenario: Scenario) -> None:
    """CON-06: it is on its way to followers that stand still."""
    for follower in scenario.followers:
        follower.pause(3 * REQUEST_TIMEOUT_S)
    call = Asked(scenario, scenario.leader, 1, timeout_s=0.2)
    scenario.run(2 * REQUEST_TIMEOUT_S)
    assert call.status is not None
    assert keys(scenario) == []
    scenario.until(lambda: keys(scenario) == [b"l/1"])
    waits(scenario)


def test_a_call_without_a_lease_leaves_none_when_it_is_given_up(scenario: Scenario) -> None:
    """CON-03, CON-06: at whatever moment; nobody but the server knows the lease."""
    leader = scenario.leader  # through another member the end may overtake the beginning
    granted(scenario, leader, 1)
    for wait_ms in range(0, 20, 2):
        call = Asked(scenario, leader, 0)
        scenario.run(wait_ms / 1000)
        call.cancel()
    scenario.run(1.0)
    assert sorted(leader.lessor.ids()) == [1, 2]
    assert keys(scenario) == [b"l/1"]


def test_a_lost_write_is_waited_for_no_longer_than_its_lease_lives(scenario: Scenario) -> None:
    """CON-06: it might still take place, and then its key must go."""
    leader, others = scenario.leader, scenario.followers
    scenario.isolate(leader)
    call = Asked(scenario, leader, 1, timeout_s=0.2)
    scenario.until(lambda: any(node.member.is_leader for node in others))
    scenario.simulation.network.heal()
    scenario.run(2 * REQUEST_TIMEOUT_S + waiters.LEASE_CHECK_S)
    assert call.status is not None
    assert leader.member.pending == 1
    scenario.leader = next(node for node in scenario.nodes if node.member.is_leader)
    revoke(scenario, 1)
    scenario.run(2 * waiters.LEASE_CHECK_S)
    assert leader.member.pending == 0


def test_a_candidate_that_proclaims_anew_and_gives_up_leaves_no_key(scenario: Scenario) -> None:
    """CON-06, CON-10: whichever of its calls wrote the key last."""
    first, second = scenario.followers
    granted(scenario, first, 2)
    calls = [Asked(scenario, first, 1, b"one")]
    waits(scenario, 1, 2)
    calls.append(Asked(scenario, first, 1, b"two"))
    calls.append(Asked(scenario, second, 1, b"three"))
    scenario.run(1.0)
    for call in calls:
        call.cancel()
    waits(scenario, 2)


def test_a_place_that_others_wrote_is_written_again_before_it_is_granted(
    scenario: Scenario,
) -> None:
    """CON-05: so that the end of the other call cannot take the lock any more."""
    first, second = scenario.followers
    granted(scenario, first, 2)
    call = Asked(scenario, first, 1)
    waits(scenario, 1, 2)
    other = Asked(scenario, second, 1)
    scenario.run(1.0)
    second.pause(2.0)  # it waits as well, and does not hear of its turn
    unlock = lock_pb2.UnlockRequest(key=b"l/2").SerializeToString()
    unary(scenario.simulation.loop, first, UNLOCK, "client", unlock, lambda status, _: None)
    scenario.until(lambda: call.status is not None)
    assert call.status == OK
    other.cancel()
    scenario.run(5.0)
    assert keys(scenario) == [b"l/1"]


# At random.


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.long
def test_a_granted_lock_stays_until_it_is_unlocked(seed: int) -> None:
    """CON-04, CON-05, CON-06."""
    scenario, random = Scenario(seed), Random(seed)
    checks, loop = scenario.simulation.checks, scenario.simulation.loop
    for lease in range(CLIENTS * LEASES):
        grant(scenario, lease + 1, ttl=10_000)
    clients = [
        Client(scenario, range(first + 1, CLIENTS * LEASES + 1, CLIENTS), random)
        for first in range(CLIENTS)
    ]
    disturb(scenario, random, loop.now + RUN_S)
    seen = len(checks.revisions)

    def broken() -> bool:
        nonlocal seen
        if len(checks.revisions) > seen:
            seen = len(checks.revisions)
            there = {kv.key: kv for kv in checks.range_at(b"l/", b"l0", seen + 1)}
            for client in clients:
                if client.held:
                    kv = there.get(client.key)
                    assert kv is not None and kv.create_revision == client.held
                    assert all(other.create_revision >= client.held for other in there.values())
        return False

    loop.run_until(loop.now + RUN_S, broken)
    for client in clients:
        client.stopped = True
    loop.run_until(loop.now + SETTLE_S, broken)
    assert sum(client.granted for client in clients) > 20
    left = checks.range_at(b"l/", b"l0", len(checks.revisions) + 1)
    assert len(left) <= 1, "what is not certain is left to the lease, and that is rare"
