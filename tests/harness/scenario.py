"""A simulated cluster that a test drives step by step, in virtual time."""

from collections.abc import Callable, Iterator

import pytest

from jepsen.simulator.cli import parser, plans_of
from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation
from kvstore.api.errors import (
    Status,
)
from kvstore.pb import rpc_pb2
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.random_config import RandomConfig

SCENARIOS: list[Scenario] = []
"""The scenarios that the running test has created."""


def plans(arguments: list[str]) -> list[Plan]:
    """Return the plans of a command line of ``python -m jepsen sim``."""
    return plans_of(parser().parse_args(arguments))


class Scenario:
    """Members with a leader, no clients, no faults but those that the test makes."""

    def __init__(
        self,
        seed: int,
        *,
        files: bool = False,
        around: RandomConfig | None = None,
        members: int = 3,
    ) -> None:
        plan = Plan(seed, members=members, files=files, pre_vote=True, plain=True)
        self.simulation = Simulation(plan, around)
        self.nodes = self.simulation.nodes
        SCENARIOS.append(self)
        for node in self.nodes:
            node.start()
        self.until(lambda: all(node.published and node.cluster.version for node in self.nodes))
        self.leader = next(node for node in self.nodes if node.member.is_leader)
        self.followers = [node for node in self.nodes if node is not self.leader]

    def until(self, done: Callable[[], bool], seconds: float = 60.0) -> None:
        loop = self.simulation.loop
        assert loop.run_until(loop.now + seconds, done), f"not within {seconds} virtual seconds"

    def run(self, seconds: float) -> None:
        loop = self.simulation.loop
        loop.run_until(loop.now + seconds)

    def isolate(self, node: Node) -> None:
        for other in self.nodes:
            if other is not node:
                self.simulation.network.cut(node.id, other.id)
                self.simulation.network.cut(other.id, node.id)

    def leave_behind(self, node: Node) -> None:
        """Isolate a follower, and wait until the leader keeps no log for it."""
        self.isolate(node)
        progress = self.leader.member.raft.progress(node.id)
        assert progress is not None
        self.until(lambda: not progress.is_heard)

    def put(self, node: Node, key: bytes = b"k") -> list[Result]:
        """Propose a put; the list gets its response."""
        responses: list[Result] = []
        body = rpc_pb2.PutRequest(key=key, value=key).SerializeToString()
        node.member.propose(Kind.PUT, body, responses.append)
        return responses

    def read(self, node: Node) -> list[Status | None]:
        responses: list[Status | None] = []
        node.member.read_index(responses.append)
        return responses


@pytest.fixture(autouse=True)
def ended_scenarios() -> Iterator[None]:
    """End the coroutines of a scenario's members with its test. A folder's conftest imports
    this."""
    yield
    while SCENARIOS:
        SCENARIOS.pop().simulation.close()
