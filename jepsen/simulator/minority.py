"""A lasting fault on a minority of the members. The majority must keep serving."""

from jepsen.simulator.checks import Checks
from jepsen.simulator.plan import Plan
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.network import Network
from kvstore.testing.simulation.machines.node import Node

FLAP_S = (0.2, 3.0)
"""Range of the time between a flapping member's crashes and starts."""


class Minority:
    """Injects a fault into a random minority. To end it, call `stop` and then `Faults.stop`."""

    def __init__(self, plan: Plan, loop: Loop, network: Network, checks: Checks, kind: str) -> None:
        """`kind` is one of `draws.MINORITY_FAULTS`."""
        self._random = plan.stream("minority")
        self._loop = loop
        self._network = network
        self._checks = checks
        self._kind = kind
        self._stopped = False

    def is_possible(self) -> bool:
        """Return whether a quorum serves, and no pending change could enlarge the quorum."""
        running = [node.member for node in self._checks.nodes if node.up]
        if any(len(m.changes) or m.raft.pending_conf_index > m.applied_index for m in running):
            return False
        return len(self._ready_voters()) >= self._quorum()

    def _ready_voters(self) -> list[Node]:
        """Voters that serve and know the present configuration."""
        checks = self._checks
        voters = {info.id for info in checks.cluster.voters()}
        conf_index = checks.voters_since
        serving = [node for node in checks.members() if node.id in voters and node.published]
        return [node for node in serving if node.up and node.member.applied_index >= conf_index]

    def _quorum(self) -> int:
        return len(self._checks.cluster.voters()) // 2 + 1

    def strike(self) -> list[Node]:
        """Inject the fault into all members except a random quorum, and return that quorum."""
        checks = self._checks
        quorum = self._random.sample(self._ready_voters(), self._quorum())
        others = [node for node in checks.nodes if node not in quorum]
        checks.count(f"minority {self._kind}")
        self._loop.trace(f"{[node.name for node in others]} {self._kind}")
        for node in others:
            if self._kind == "dead" and node.up:
                node.crash()
            elif self._kind == "flapping":
                self._flap(node)
            else:
                self._cut(node)
        return quorum

    def stop(self) -> None:
        self._stopped = True

    def _cut(self, node: Node) -> None:
        for other in self._checks.nodes:
            random_cut = self._kind == "half reached" and self._random.random() < 0.5
            if other is not node and (random_cut or self._kind in ("cut off", "deaf")):
                self._network.cut(other.id, node.id)
            if other is not node and (random_cut or self._kind in ("cut off", "mute")):
                self._network.cut(node.id, other.id)

    def _flap(self, node: Node) -> None:
        if self._stopped or node.gone:
            return
        if node.up:
            node.crash()
        else:
            node.start()
        pause_s = self._random.uniform(*FLAP_S)
        self._loop.after(pause_s, f"{node.name} flaps", lambda: self._flap(node))
