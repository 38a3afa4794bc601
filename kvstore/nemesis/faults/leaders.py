"""Faults that depose a leader without its knowledge."""

import contextlib
import time
from itertools import permutations
from typing import Final

import grpc

from jepsen.verdict import Finding
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import probes
from kvstore.cluster.processes.launch import NotInTime, wait_until
from kvstore.cluster.proxies.links.proxy import Link
from kvstore.nemesis.faults.base import (
    LEADER_S,
    RECOVERY_S,
    Done,
    Resource,
    fewer_than_three,
    starter,
)
from kvstore.nemesis.faults.links import LinkFault, cannot_delay, cut, slow
from kvstore.nemesis.faults.syncs import STALL_S, SyncFault
from kvstore.pb import rpc_pb2

STALLED_S: Final = 5.0
"""How long the leader stalls. It exceeds the workloads' TTLs, so leases expire on its clock."""
ELECTION_S: Final = 1.2
LEADERS: Final = 4
VOTE_DELAY_S: Final = 0.04
STEP_S: Final = (0.05, 0.3)
"""Shortest and longest time between two steps of `WakeLeader`."""
REELECTED_SHARE: Final = 0.5
_KEY: Final = b"chaos/wake-leader"


class _LeaderFault(LinkFault):
    _resources = Resource.PROCESSES | Resource.PEER_LINKS

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster) or super().available(cluster)

    def is_replaced(self, leader: int, timeout_s: float) -> bool:
        """Return whether another member becomes leader within `timeout_s`."""
        others = [i for i in self.up() if i != leader]
        with contextlib.suppress(NotInTime):
            return wait_until(
                lambda: any(probes.claims_to_lead(self.cluster, i) for i in others),
                timeout_s,
                "another member leads",
            )
        return False


class StallLeader(_LeaderFault, SyncFault):
    """Block the leader's fsyncs for longer than the lease TTLs, while another member takes over."""

    name = "stall-leader"
    takes_long = True
    length = 0.0

    def change(self) -> Done:
        self._leader = self.leader()
        self._ends_at = time.monotonic() + STALLED_S
        self.change_syncs(self._leader, STALL_S)
        return Done(self.names([self._leader]))

    def end(self, done: Done) -> None:
        if not self.is_replaced(self._leader, ELECTION_S):  # it may still send heartbeats
            self.set_links(self.around(self._leader), cut)
            self.is_replaced(self._leader, LEADER_S)
            done.detail = "cut off for an election"
        super().end(done)
        time.sleep(max(0.0, self._ends_at - time.monotonic()))
        done.effect = self.mend_syncs()


class WakeLeader(_LeaderFault):
    """Pause the leader until it is replaced. Then read from it, and heal its links one by one."""

    name = "wake-leader"

    def change(self) -> Done:
        if self.random.random() < REELECTED_SHARE:
            self._reelect(self.leader())
        self._leader = self.leader()
        self._begin_read = starter(self.cluster, self._leader, "KV/Range", LEADER_S)
        self._pairs = self.around(self._leader)
        self.random.shuffle(self._pairs)
        if not cannot_delay(self.cluster):  # so that messages are in flight at the pause
            self.set_links(self._pairs[: self.random.randint(1, len(self._pairs))], slow)
        self._sleep_between_steps()
        self.set_links(self._pairs, cut)
        self.cluster.pause(self._leader)
        self.is_replaced(self._leader, LEADER_S)
        return Done(self.names([self._leader]))

    def end(self, done: Done) -> None:
        written = self._write_to_the_majority()
        read = self._begin_read(rpc_pb2.RangeRequest(key=_KEY))
        self.cluster.resume(self._leader)
        for pair in self.random.sample(self._pairs, len(self._pairs)):
            self._sleep_between_steps()
            self.set_links([pair], Link.heal)
        super().end(done)
        if read.exception() or not written:
            return
        done.checked = 1
        if not any(kv.mod_revision >= written for kv in read.result().kvs):
            name = self.cluster.members[self._leader].name
            text = f"the deposed leader {name} missed the acknowledged write of revision {written}"
            done.findings.append(Finding("stale read", text))

    def _reelect(self, leader: int) -> None:
        """Move the leadership away and back, so that state of an earlier term can be left over."""
        other = self.random.choice([i for i in self.cluster.numbers if i != leader])
        with contextlib.suppress(grpc.RpcError, NotInTime):
            for source, target in ((leader, other), (other, leader)):
                target_id = self.cluster.status(target).header.member_id
                request = rpc_pb2.MoveLeaderRequest(targetID=target_id)
                self.cluster.admin.call(source, "Maintenance/MoveLeader", request, LEADER_S)

    def _write_to_the_majority(self) -> int:
        """Return the revision of the write, or 0 if it has failed."""
        other = self.random.choice([i for i in self.cluster.numbers if i != self._leader])
        with contextlib.suppress(grpc.RpcError, NotInTime):
            request = rpc_pb2.PutRequest(key=_KEY)
            return int(self.cluster.admin.call(other, "KV/Put", request, LEADER_S).header.revision)
        return 0

    def _sleep_between_steps(self) -> None:
        time.sleep(self.random.uniform(*STEP_S))


class UnseatLeaders(_LeaderFault):
    """Isolate each new leader in turn. The other members must elect a leader and keep serving."""

    name = "unseat-leaders"
    takes_long = True
    length = 0.0

    def change(self) -> Done:
        self._leader = self.leader()
        return Done(self.names([self._leader]))

    def end(self, done: Done) -> None:
        pairs = set(permutations(self.up(), 2))
        leader = self._leader
        for _ in range(LEADERS):
            others = [i for i in self.up() if i != leader]
            around = self.around(leader)
            self.set_links(around, cut)
            self.set_links(pairs.difference(around), Link.heal)
            # Slow links cause split votes, and a leader can be deposed before its first commit.
            is_delayed = self.random.random() < 0.5 and not cannot_delay(self.cluster)
            if is_delayed:
                self.set_links(pairs.difference(around), _delay)
            try:
                if not (is_delayed and self.is_replaced(leader, LEADER_S)):
                    self.set_links(pairs.difference(around), Link.heal)
                    self.cluster.wait_ready(*others, timeout_s=RECOVERY_S)
            except NotInTime as error:
                text = f"while only {self.cluster.members[leader].name} was cut off, {error}"
                done.findings.append(Finding("a majority does not serve", text))
                break
            leader = next((i for i in others if probes.claims_to_lead(self.cluster, i)), leader)
        super().end(done)


def _delay(link: Link) -> None:
    link.delay_s = link.jitter_s = VOTE_DELAY_S
