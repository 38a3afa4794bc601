"""A leader whose process has ended is replaced at once, and none that lives."""

import pytest

from kvstore.server.membership.changes import encode_update
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import ELECTION_S
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.harness.scenario import Scenario


@pytest.mark.parametrize("seed", range(5))
def test_a_dead_leader_is_replaced_before_an_election_time_out(seed: int) -> None:
    scenario = Scenario(seed)
    scenario.run(ELECTION_S)
    scenario.leader.crash()
    answers = [scenario.put(follower, follower.name.encode()) for follower in scenario.followers]
    scenario.until(lambda: all(answers), ELECTION_S)
    assert all(isinstance(answer, bytes) for [answer] in answers)


def test_a_leader_that_is_told_to_move_is_not_taken_for_dead() -> None:
    """CLU-12: nobody listens at its new address yet, and its connections break as well."""
    scenario = Scenario(0, around=RandomConfig(streams=True))
    streams = scenario.simulation.streams
    assert streams is not None
    for number in range(10):
        answers: list[Result] = []
        for node in scenario.nodes:
            body = encode_update(node.id, (f"http://update{number}/{node.name}",))
            scenario.leader.member.propose(Kind.MEMBER_UPDATE, body, answers.append)
        scenario.until(lambda answers=answers: len(answers) == len(scenario.nodes))
        scenario.run(0.3)
        streams.sever()
        scenario.run(0.7)
        assert "leader found dead" not in scenario.simulation.checks.counts
    assert "http://update9/n1" in str(scenario.leader.cluster.members)
