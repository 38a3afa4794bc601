"""Bursts: many puts at once through one member, so large that they need several messages.

Bursts call the member's core directly, because the code that they test lies below the router.
"""

from collections.abc import Sequence

from jepsen.simulator.draws import MIN_REQUEST_BYTES
from jepsen.simulator.oracle import Oracle
from jepsen.simulator.plan import Plan
from kvstore.api.errors import EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.random_config import RandomConfig

PUTS_PER_S = 10.0
"""Mean rate of puts, whatever the burst size. It is low, as each put costs time on all members."""
BYTES_PER_S = 1e6
"""Limit on the mean bytes put per second, which keeps values near the request limit rare."""
KEYS = 4
"""Number of keys. It is small, so that a put applied late or twice overwrites another put."""
FINAL_BURST_PUTS = 10
"""Size of the burst that each member gets after all faults have ended."""


class Burster:
    """Sends bursts at random times, preferably to a follower, which has to forward them."""

    def __init__(
        self, plan: Plan, loop: Loop, nodes: Sequence[Node], oracle: Oracle, config: RandomConfig
    ) -> None:
        self.stopped = not config.burst
        self._random = plan.stream("bursts")
        self._loop = loop
        self._nodes = nodes
        self._oracle = oracle
        self._config = config
        self._puts = 0
        # The workload of that name counts the versions of the keys under "burst/".
        self._key_format = b"bursts/%d" if plan.workload == "burst" else b"burst/%d"
        self.unanswered: dict[bytes, str] = {}
        """Unacknowledged values of the final burst -> the member's name, and any error."""

    def start(self) -> None:
        if not self.stopped:
            pause_s = self._random.expovariate(2 * PUTS_PER_S / self._config.burst)
            self._loop.after(pause_s, "burst", self._burst)

    def _burst(self) -> None:
        self.start()
        up = [node for node in self._nodes if node.serves_all and not node.paused]
        if self.stopped or not up:
            return
        node = self._random.choice([node for node in up if not node.member.is_leader] or up)
        node.enter(lambda: self._put_many(node))

    def send_final_burst(self, node: Node) -> None:
        """Send a burst that must succeed. Each value stays in `unanswered` until it does."""

        def put_all() -> None:
            fits_large = node.limits.max_request_bytes > 2 * MIN_REQUEST_BYTES
            for number in range(FINAL_BURST_PUTS):
                self._puts += 1
                size = MIN_REQUEST_BYTES if fits_large and number == FINAL_BURST_PUTS - 1 else 100
                value = b"calm %d " % self._puts + b"." * size
                self.unanswered[value] = node.name
                self._put(node, b"calm/%d" % number, value)

        node.enter(put_all)

    def _put_many(self, node: Node) -> None:
        random = self._random
        max_bytes = self._config.value_bytes
        large_chance = BYTES_PER_S / PUTS_PER_S / max_bytes
        for _ in range(random.randint(1, self._config.burst)):
            self._puts += 1
            size = random.choice((0, 10, random.randint(0, max_bytes), max_bytes))
            if large_chance < 1 and random.random() >= large_chance:
                size = 100
            value = b"burst %d " % self._puts + b"." * size
            self._put(node, self._key_format % random.randrange(KEYS), value)

    def _put(self, node: Node, key: bytes, value: bytes) -> None:
        request = rpc_pb2.PutRequest(key=key, value=value)
        sent = self._oracle.note_request("burst", node, request)

        def done(result: Result) -> None:
            if isinstance(result, bytes):
                response = rpc_pb2.PutResponse.FromString(result)
                # Check in a later event: the checks learn of commits only after each event.
                self._loop.after(0.0, "burst answered", lambda: acknowledged(response))
            else:
                self._oracle.check_error(sent, result)
                if value in self.unanswered:
                    self.unanswered[value] = f"{node.name}: {result.message}"

        def acknowledged(response: rpc_pb2.PutResponse) -> None:
            self._oracle.check_response(sent, response)
            self.unanswered.pop(value, None)

        try:
            node.propose(Kind.PUT, request.SerializeToString(), done)
        except EtcdError as error:
            self._oracle.check_error(sent, error.status)
