"""Long outages of members, and the rule for when the other members must still serve.

An outage outlasts the other faults. It is permanent if the member is removed meanwhile.
"""

from collections.abc import Collection, Iterable
from random import Random
from typing import Final

from jepsen.simulator.checks import Checks
from jepsen.simulator.faults import repair
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.node import Node

KINDS: Final = ("is dead", "is frozen", "has a hanging disk", "has a failing disk")
DURATION_S: Final = (5.0, 20.0)
"""Range of an outage's duration. It is bounded, as a cluster without a quorum tests little."""
FOREVER_S: Final = 1e9


class Outages:
    """Starts and ends long outages of single members."""

    def __init__(self, loop: Loop, checks: Checks, random: Random, slower: float) -> None:
        """`slower` multiplies the durations."""
        self.failed: list[Node] = []
        self.are_lasting = False
        """Whether outages last until `end` is called, instead of expiring."""
        self._loop = loop
        self._checks = checks
        self._random = random
        self._slower = slower

    def begin(self) -> None:
        """Let a member fail, unless half of the voters would then have failed."""
        checks = self._checks
        failed = sum(node.id in checks.cluster.members for node in self.failed)
        running = [node for node in checks.members() if node.up]
        if running and 2 * (failed + 1) < len(checks.cluster.voters()):
            node = self._random.choice(running)
            self.fail(node, self._random.choice(KINDS))
            seconds = self._random.uniform(*DURATION_S) * self._slower
            self._loop.after(seconds, f"{node.name} may be repaired", lambda: self._expire(node))

    def fail(self, node: Node, kind: str) -> None:
        """Let a running member fail in one of the `KINDS`."""
        self._checks.count(f"member {kind}")
        self._loop.trace(f"{node.name} {kind}")
        self.failed.append(node)
        node.gone = True
        if kind == "is dead":
            node.crash()
        elif kind == "is frozen":
            node.pause(FOREVER_S)
        elif kind == "has a hanging disk":
            node.disk.stuck_until = self._loop.now + FOREVER_S
        else:
            node.disk.failing = "fsync failed"

    def end(self) -> None:
        """Repair the failed members that have not been removed."""
        self.are_lasting = False
        for node in list(self.failed):
            self._expire(node)

    def _expire(self, node: Node) -> None:
        if self.are_lasting or node not in self.failed:
            return
        self.failed.remove(node)
        if node.up:
            node.crash()
        if node.id in self._checks.cluster.removed:
            self._checks.count("failed member removed")
        else:
            node.gone = False
            repair(node)

    def find_electable(self) -> Node | None:
        """Return a member that the intact ones must be able to elect, by Raft's rules.

        A removed member that has exited counts too, because it must not leave while it is needed.
        The manual's one exception applies: a member that has never served has half a vote.
        """
        checks = self._checks
        intact = [node for node in checks.nodes if node not in self.failed]
        committed = {info.id for info in checks.cluster.voters()}
        found = None
        for node in (each for each in checks.members() if each.up):
            log = node.member.raft.log
            voters = node.member.raft.conf_state.voters
            supporters = [
                each
                for each in intact
                if each.member.raft.log.is_up_to_date(log.last_index, log.last_term)
            ]
            running = [each for each in intact if each.up]
            if (
                node.id in voters
                and _is_quorum(supporters, voters)
                and _is_quorum(running, committed)
            ):
                found = node
                halved = _is_quorum(supporters, voters, True) and _is_quorum(
                    running, committed, True
                )
                if halved:
                    return node
        checks.count("a quorum waits for a first start" if found else "no quorum runs")
        return None


def _is_quorum(nodes: Iterable[Node], voters: Collection[int], halves: bool = False) -> bool:
    votes = sum(0.5 if halves and not node.has_served else 1 for node in nodes if node.id in voters)
    return 2 * votes > len(voters)
