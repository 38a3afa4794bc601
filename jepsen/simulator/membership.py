"""The operator: adds, promotes, updates and removes members while faults come and go.

It proposes any change at any time, without the Cluster service's health checks. Those checks are
only advisory, since a member can fail just after them. It may also start an added member late, and
leave a failed member unrepaired (`outages`).
"""

import math
from collections.abc import Callable

from jepsen.simulator.checks import Checks
from jepsen.simulator.outages import Outages
from jepsen.simulator.plan import Plan
from kvstore.api.errors import MEMBER_NOT_ENOUGH_STARTED, STOPPED, TIMEOUT, EtcdError, Status
from kvstore.pb import rpc_pb2
from kvstore.server.membership import changes
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.node import Node

MAX_VOTERS = 6
MAX_LEARNERS = 1
TIMEOUT_S = 6.0
"""The operator's own deadline for a change; the server has none (CLU-15)."""
POLL_S = 0.5
"""Interval for checking whether an added member is due to start."""
START_DELAYS_S = (0.0, 0.0, 2.0, 8.0)
"""Possible delays from the request to add a member until its start."""
EXTRA_STEP_CHANCE = 0.3
"""Chance that the operator takes another step without pausing."""


class Operator:
    """Proposes random membership changes. `make` creates the node of a new member."""

    def __init__(
        self,
        plan: Plan,
        loop: Loop,
        checks: Checks,
        make: Callable[[str, int], Node],
        slower: float,
    ) -> None:
        """`slower` multiplies all delays."""
        self.stopped = False
        self._slower = slower
        self._loop = loop
        self._checks = checks
        self._make = make
        self._random = plan.stream("operator")
        self._mean_pause_s = self._random.choice((0.5, 2.0))
        self.outages = Outages(loop, checks, plan.stream("outages"), slower)
        self._unstarted: dict[int, tuple[str, float]] = {}
        """Member id -> its name, and the time before which the operator does not start it."""
        self._is_polling = False
        self._changes = 0
        self._pending: set[int] = set()
        """The numbers of the changes that await a response."""

    def start(self) -> None:
        self._schedule_next()

    def _schedule_next(self) -> None:
        pause = self._random.expovariate(1 / self._mean_pause_s)
        self._loop.after(pause, "operator", self._act)

    def start_added(self, share: float = 1.0) -> None:
        """Start the added members now, each with the probability `share`."""
        for member_id, (name, _) in self._unstarted.items():
            self._unstarted[member_id] = name, 0.0 if self._random.random() < share else math.inf
        self._start_due()

    def _poll(self) -> None:
        self._start_due()
        self._is_polling = bool(self._unstarted)
        if self._is_polling:
            self._loop.after(POLL_S * self._slower, "operator looks", self._poll)

    def _start_due(self) -> None:
        """Start each new member whose delay has passed and whose addition has committed."""
        for member_id in sorted(self._checks.cluster.members.keys() & self._unstarted.keys()):
            name, start_at = self._unstarted[member_id]
            if start_at <= self._loop.now:
                del self._unstarted[member_id]
                self._checks.count("member started")
                self._make(name, member_id).start()

    def _act(self) -> None:
        if self.stopped:
            return
        self._schedule_next()
        if self._pending and self._random.random() < 0.5:
            return
        self._take_step()
        while self._random.random() < EXTRA_STEP_CHANCE:
            self._take_step()

    def _take_step(self) -> None:
        random = self._random
        cluster = self._checks.cluster
        voters = sorted(info.id for info in cluster.voters())
        learners = sorted(set(cluster.members) - set(voters))
        failed = [node.id for node in self.outages.failed if node.id in cluster.members]
        steps: list[Callable[[], None]] = [self._update, self.outages.begin]
        if len(voters) < MAX_VOTERS:
            steps += [lambda: self._add(learner=False)] * 2 + [lambda: self._add(learner=True)]
        if learners:
            steps += [lambda: self._promote(random.choice(learners))] * 2
        if failed:
            steps += [lambda: self._remove(random.choice(failed))] * 2
        # Larger clusters shrink more often, so that all sizes occur.
        steps += [lambda: self._remove(random.choice(voters + learners))] * (len(voters) // 2)
        random.choice(steps)()

    def _add(self, *, learner: bool) -> None:
        self._changes += 1
        name = f"x{self._changes}"
        info = MemberInfo(self._random.getrandbits(63) + 1, "", (f"http://{name}",), (), learner)
        delay_s = self._random.choice(START_DELAYS_S) * self._slower
        self._unstarted[info.id] = name, self._loop.now + delay_s
        if not self._is_polling:
            self._is_polling = True
            self._loop.after(POLL_S * self._slower, "operator looks", self._poll)

        def on_success(body: bytes) -> None:
            response = rpc_pb2.MemberAddResponse.FromString(body)
            if response.member != info.to_pb() or response.member not in response.members:
                raise Violation(f"the addition of {info} was answered {response}")
            self._require(info.id in self._checks.cluster.members or self._removed(info.id), name)

        what = "learner added" if learner else "member added"
        self._propose(Kind.MEMBER_ADD, changes.encode_add(info, MAX_LEARNERS), what, on_success)

    def _remove(self, member_id: int) -> None:
        def on_success(body: bytes) -> None:
            rpc_pb2.MemberRemoveResponse.FromString(body)
            self._require(self._removed(member_id), f"removal of {member_id:x}")

        self._propose(
            Kind.MEMBER_REMOVE, changes.encode_id(member_id), "member removed", on_success
        )

    def _promote(self, member_id: int) -> None:
        def on_success(body: bytes) -> None:
            rpc_pb2.MemberPromoteResponse.FromString(body)
            voters = {info.id for info in self._checks.cluster.voters()}
            self._require(member_id in voters or self._removed(member_id), "promotion")

        body = changes.encode_id(member_id)
        self._propose(Kind.MEMBER_PROMOTE, body, "learner promoted", on_success)

    def _update(self) -> None:
        """Update a member's URL. That is an ordinary entry, not a Raft configuration change."""
        node = self._pick_member()
        if node is None:
            return
        self._changes += 1
        member_id = self._random.choice(sorted(self._checks.cluster.members))
        body = changes.encode_update(member_id, (f"http://update{self._changes}",))
        count = self._checks.count

        def done(result: Result) -> None:
            count("member updated" if isinstance(result, bytes) else result.message)

        try:
            node.propose(Kind.MEMBER_UPDATE, body, done)
        except EtcdError as error:
            count(error.message)

    def _pick_member(self) -> Node | None:
        serving = [node for node in self._checks.nodes if node.serves_all and not node.paused]
        return self._random.choice(serving) if serving else None

    def _propose(
        self, kind: Kind, body: bytes, what: str, on_success: Callable[[bytes], None]
    ) -> None:
        node = self._pick_member()
        checks = self._checks
        if node is None:
            return
        member = node.member
        incarnation = node.process.incarnation
        number = self._changes = self._changes + 1
        self._pending.add(number)
        self._loop.trace(f"operator asks {node.name}: {what} {body.decode()}")

        def done(result: Result) -> None:
            if number not in self._pending:
                raise Violation(f"{what} was answered twice, or after its asker had gone")
            self._pending.discard(number)
            checks.count(what if isinstance(result, bytes) else f"{what}: {result.message}")
            # Check in a later event: the checks learn of commits only after each event.
            self._loop.after(0, f"operator is told: {what}", lambda: check(result))

        def check(result: Result) -> None:
            if isinstance(result, bytes):
                on_success(result)
            else:
                self._refused(kind, body, result)

        def give_up() -> None:
            if number in self._pending:
                checks.count(f"{what}: no answer")
                self._pending.discard(number)
                if node.process.incarnation == incarnation:
                    member.changes.forget(request_id)

        request_id = 0
        try:
            request_id = member.propose_change(kind, body, done)
        except EtcdError as error:
            self._pending.discard(number)
            checks.count(f"{what}: {error.message}")
            return
        self._loop.after(TIMEOUT_S, "operator gives up", give_up)

    def _refused(self, kind: Kind, body: bytes, error: Status) -> None:
        """Check that a refused change was not applied, or was not needed."""
        if error in (TIMEOUT, STOPPED):
            return
        cluster = self._checks.cluster
        if kind == Kind.MEMBER_ADD:
            info, _ = changes.decode_add(body)
            self._require(info.id not in cluster.members and info.is_learner, f"{info} {error}")
            return
        member_id = changes.decode_id(body)
        if kind == Kind.MEMBER_REMOVE and error == MEMBER_NOT_ENOUGH_STARTED:
            return
        gone = member_id not in cluster.members
        voter = not gone and not cluster.members[member_id].is_learner
        self._require(gone or (kind == Kind.MEMBER_PROMOTE and voter), f"{kind!r} {error}")

    def _removed(self, member_id: int) -> bool:
        return member_id in self._checks.cluster.removed

    def _require(self, condition: bool, what: str) -> None:
        if not condition:
            raise Violation(f"the operator was told a lie: {what}: {self._checks.cluster.members}")
