"""Rare situations while members change. The seeds of `test_simulator` change them under faults."""

from collections.abc import Callable

import pytest

from jepsen.simulator.fault_free import FaultFreeCheck
from jepsen.simulator.membership import POLL_S
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.node.retirement import Retirement
from kvstore.testing.simulation.machines.node import Node


class Two(Simulation):
    """Two members without faults; the leader removes itself, and the other is not told so."""

    def __init__(self) -> None:
        super().__init__(Plan(1, members=2, changes=False, plain=True))
        for node in list(self.nodes):
            node.start()
        assert self.wait(10.0, lambda: self.leader() is not None)

    def wait(self, seconds: float, done: Callable[[], bool]) -> bool:
        return self._run_for(seconds, done)

    def leader(self) -> Node | None:
        return next((node for node in self.nodes if node.up and node.member.is_leader), None)

    def remove_leader_unheard(self) -> Node:
        """Return the member that stays: its disk holds the removal, but it does not know that this
        is committed."""
        leader = self.leader()
        assert leader is not None
        [stays] = [node for node in self.nodes if node is not leader]
        self.wait(3.0, lambda: False)  # both have published themselves
        results: list[Result] = []
        body = changes.encode_id(leader.id)
        leader.member.propose_change(Kind.MEMBER_REMOVE, body, results.append)
        assert self.wait(5.0, lambda: stays.member.raft.last_index > leader.member.applied_index)
        self.network.cut(leader.id, stays.id)
        assert self.wait(5.0, lambda: bool(results))
        assert isinstance(results[0], bytes)
        return stays

    def serves(self, node: Node) -> bool:
        waiting = {node.name}
        self._probe(node, waiting)
        return self.wait(10.0, lambda: not waiting)


def test_removed_leader_stays_until_the_other_knows(request: pytest.FixtureRequest) -> None:
    """CLU-11."""
    two = Two()
    request.addfinalizer(two.close)
    stays = two.remove_leader_unheard()
    two.wait(5.0, lambda: False)
    two.network.heal()
    assert two.serves(stays)
    assert two.wait(5.0, lambda: all(node.gone for node in two.nodes if node is not stays))
    assert stays.cluster.members.keys() == {stays.id}


def test_without_that_the_other_could_never_lead_again(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Retirement, "due", lambda self, voters, now: self.noticed)
    two = Two()
    request.addfinalizer(two.close)
    stays = two.remove_leader_unheard()
    two.wait(5.0, lambda: False)
    two.network.heal()
    assert not two.serves(stays)


class Growing(Simulation):
    """One member, to which a voter is added that starts later."""

    def __init__(self) -> None:
        super().__init__(Plan(1, members=1, changes=False, plain=True))
        [first] = self.nodes
        first.start()
        assert self._run_for(10.0, lambda: first.serves)

    def add_voter(self) -> None:
        added = MemberInfo(2, "", ("http://x1",), (), is_learner=False)
        body = changes.encode_add(added, max_learners=1)
        self.nodes[0].member.propose_change(Kind.MEMBER_ADD, body, lambda result: None)
        self.loop.after(POLL_S, "x1 starts", lambda: self._join("x1", added.id).start())


def test_the_leader_is_stopped_only_when_an_added_voter_can_take_over(
    request: pytest.FixtureRequest,
) -> None:
    """Seed 320: a change from before the healing was committed during the calm puts."""
    growing = Growing()
    request.addfinalizer(growing.close)
    growing.add_voter()
    FaultFreeCheck(growing.loop, growing.checks, growing.burster, slower=1.0).examine()
    _, added = growing.nodes
    assert added.member.is_leader
