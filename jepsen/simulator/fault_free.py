"""Checks a healed, idle cluster: requests that may fail under faults must succeed now."""

from collections.abc import Callable

from jepsen.simulator.bursts import FINAL_BURST_PUTS, Burster
from jepsen.simulator.checks import Checks
from jepsen.simulator.lease_bounds import check_lease_bounds
from kvstore.api.errors import NO_SPACE, USER_EMPTY
from kvstore.testing.simulation.machines.loop import Loop, Violation
from kvstore.testing.simulation.machines.node import REQUEST_TIMEOUT_S

READY_S = 20.0
"""Time until all members serve and are connected: some have just started or need a snapshot, and
stalled connections have to be given up before they are dialed again."""
APPLY_S = 0.02
"""Extra time for each entry that a member has yet to apply. A slow member needs half of that."""
RESPONSE_S = 2 * REQUEST_TIMEOUT_S
"""Time allowed for all puts of a burst to get a response."""
MAX_BURSTS = 5
"""Most attempts at a burst. An attempt that an election or a snapshot disturbs is repeated."""
STOPPED_S = 10.0
"""Time for a graceful stop: leadership transfer, `RECONNECT_S`, `DRAIN_S` and the last writes."""


class FaultFreeCheck:
    def __init__(self, loop: Loop, checks: Checks, burster: Burster, slower: float) -> None:
        """`slower` multiplies all time limits."""
        self._slower = slower
        self._loop = loop
        self._checks = checks
        self._burster = burster

    def examine(self) -> None:
        """Raise Violation unless all members serve, each one answers all puts of a burst, leases
        end on time under load, and the leader gives leadership away before it stops."""
        self._within(READY_S, self._why_unready, APPLY_S)
        for _ in range(MAX_BURSTS):
            if self._puts_succeed():
                break
        else:
            raise Violation(f"{MAX_BURSTS} bursts of puts in a row are disturbed without a fault")
        check_lease_bounds(self._loop, self._checks)
        # A pending membership change may have added a voter, which must start before it can lead.
        self._within(READY_S, self._why_absent, APPLY_S)
        members = self._checks.members()
        leader = next((node for node in members if node.member.is_leader), None)
        if leader is not None and len(leader.member.raft.conf_state.voters) > 1:
            leader.terminate(lambda: None)
            self._within(STOPPED_S, lambda: f"{leader.name} does not stop" if leader.up else "")
            if leader.member.is_leader:
                raise Violation(f"{leader.name} has stopped as the leader")
            if not leader.gone:  # a pending membership change may have removed it
                leader.start()

    def _why_unready(self) -> str:
        """Return why a member cannot serve normally yet; "" if all members can."""
        if absent := self._why_absent():
            return absent
        alarmed = (n.name for n in self._checks.members() if n.member.applier.alarms.active())
        return next((f"{name} has an alarm" for name in alarmed), "")

    def _why_absent(self) -> str:
        """Return which member is not serving or not connected yet; "" if there is none."""
        checks = self._checks
        members = self._checks.members()
        if checks.cluster.members.keys() - {node.id for node in checks.nodes}:
            return "an added member has not started"
        for node in members:
            if not node.up or not node.published:
                return f"{node.name} does not serve"
            for other in members:
                if other is not node and other.id not in node.parts.transport.stats.connected:
                    return f"{node.name} is not connected to {other.name}"
        return ""

    def _puts_succeed(self) -> bool:
        """Send a burst through each member at once; return whether all puts were acknowledged.

        A failed put raises Violation unless something excuses it: a new leader (after a pending
        membership change), a snapshot (which hides the outcome of forwarded puts), or a backlog of
        more than one burst of unapplied entries.
        """
        before = self._disturbances()
        unanswered = self._burster.unanswered
        unanswered.clear()
        backlog = self._backlog()
        for node in self._checks.members():
            if node.serves_all:
                self._burster.send_final_burst(node)
        if self._loop.run_until(self._loop.now + RESPONSE_S * self._slower, lambda: not unanswered):
            return True
        removed = {node.name for node in self._checks.nodes if node.gone}
        if all(error.partition(":")[0] in removed for error in unanswered.values()):
            return False  # a pending removal has stopped the members that got the puts
        if any(NO_SPACE.message in error for error in unanswered.values()):
            return True  # the burst itself has filled the quota
        if any(USER_EMPTY.message in error for error in unanswered.values()):
            return False  # the member did not know yet that authentication was enabled
        if self._disturbances() == before and backlog <= FINAL_BURST_PUTS:
            raise Violation(f"puts fail without a fault: {sorted(set(unanswered.values()))}")
        return False

    def _disturbances(self) -> int:
        counts = self._checks.counts
        return len(self._checks.leaders) + sum(
            counts[what] for what in counts if what.startswith("snapshot installed")
        )

    def _backlog(self) -> int:
        members = [node.member for node in self._checks.members() if node.up]
        return max((each.raft.log.commit_index - each.applied_index for each in members), default=0)

    def _within(self, seconds: float, problem: Callable[[], str], per_entry_s: float = 0) -> None:
        loop = self._loop
        began = self._loop.now
        if loop.run_until(began + seconds * self._slower, lambda: not problem()):
            return
        seconds = (seconds + self._backlog() * per_entry_s) * self._slower
        if not loop.run_until(began + seconds, lambda: not problem()):
            raise Violation(f"{problem()}, {seconds:g} s after all faults")
