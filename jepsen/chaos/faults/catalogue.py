"""The faults of `kvstore.testing`'s catalogue, with seeded arguments."""

from __future__ import annotations

import contextlib
import shutil
import time
from abc import abstractmethod
from typing import Final

from jepsen.chaos.faults.base import Done, Fault, NothingToHit
from jepsen.chaos.faults.links import DELAY_S, JITTER_S, LinkFault, cannot_delay
from kvstore.testing import Cluster, FaultMissed, Injection
from kvstore.testing.faults.injection import Target

RATE: Final = 0.5
"""Share of the calls that a fault hits. The others let a program get further into its work."""
LOOK_S: Final = 1.0
"""Time in which clients may still get what a fault needs: they may be reconnecting."""
_POLL_S: Final = 0.1


class Injected(Fault):
    """A fault that one method of `Cluster` injects."""

    @abstractmethod
    def inject(self) -> Injection:
        """Call that method."""

    def begin(self) -> Done:
        for _ in range(int(LOOK_S / _POLL_S)):
            try:
                self._injection = self.inject()
            except FaultMissed:
                if not self.needs:
                    raise
                time.sleep(_POLL_S)
            else:
                return Done(self._injection.targets, self._injection.detail, self._injection.hits)
        raise NothingToHit

    def end(self, done: Done) -> None:
        self._injection.heal()
        done.effect = self._injection.hits

    def role(self) -> Target:
        """Choose a role, which repeats with the seed whichever member wins the election."""
        role = self.random.choice(["leader", "follower"][: len(self.cluster.numbers)])
        return self.felt(*self.cluster.resolve(role)) if self.used else role


class Restart(Injected):
    """Restart the leader or a follower."""

    name = "restart"
    length = 0.0
    ends_members = True

    def inject(self) -> Injection:
        [number] = self.cluster.resolve(self.role())
        self.hits(number)
        return self.cluster.restart(number)


class BetweenMembers(Injected):
    """A fault that needs a link between two members."""

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return LinkFault.available(cluster) if cluster.numbers[1:] else "it needs two members"


class Partition(BetweenMembers):
    """Cut the leader or a follower off from the other members."""

    name = "partition"
    outlasts_leases = True

    def inject(self) -> Injection:
        return self.cluster.partition([self.role()])


class Cut(BetweenMembers):
    """Cut one direction between the leader and a follower."""

    name = "cut"

    def inject(self) -> Injection:
        return self.cluster.cut(*self.random.sample(["leader", "follower"], 2))


class Slow(BetweenMembers):
    """Delay the links of the leader or a follower by 0.1 to 0.2 s."""

    name = "slow"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return super().available(cluster) or cannot_delay(cluster)

    def inject(self) -> Injection:
        return self.cluster.slow(self.role(), DELAY_S, JITTER_S)


class ExpireLease(Injected):
    """Expire all leases."""

    name = "expire-lease"
    needs = "a lease"
    length = 0.0
    misleads = ("lease", "lock", "expiry")

    def inject(self) -> Injection:
        return self.cluster.expire_lease()


class NoSpace(Injected):
    """Raise the NOSPACE alarm, then disarm it."""

    name = "nospace"
    felt_with = "a write"

    def inject(self) -> Injection:
        return self.cluster.nospace()


class Rollback(Fault):
    """Take a snapshot, and restore it at the end of the fault. Writes in between are lost."""

    name = "rollback"
    ends_members = True

    def begin(self) -> Done:
        self._snapshot = self.cluster.snapshot()
        return self.hits(*self.cluster.numbers)

    def end(self, done: Done) -> None:
        done.effect = self.cluster.rollback(self._snapshot).hits
        self._snapshot.unlink()
        for backup in self.cluster.directory.glob("backup-*"):
            shutil.rmtree(backup)


class CallFault(Injected):
    """A fault that needs the proxy for calls."""

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return "" if cluster.calls is not None else "the cluster has no proxy for calls"

    def awaits_hit(self) -> bool:
        return not self._injection.hits

    def seed(self) -> int:
        return self.random.getrandbits(16)


class LoseAnswer(CallFault):
    """Apply half of the writes, but answer them with a timeout or a broken connection."""

    name = "lose-answer"
    needs = "a write"

    def inject(self) -> Injection:
        error = self.random.choice(["timeout", "timeout", "reset"])
        return self.cluster.lose_answer(error=error, rate=RATE, seed=self.seed())


class Fail(CallFault):
    """Answer half of the calls with one of etcd's temporary errors."""

    name = "fail"
    needs = "a call"

    def inject(self) -> Injection:
        error = self.random.choice(["no-leader", "leader-changed", "timeout", "too-many-requests"])
        return self.cluster.fail(error, rate=RATE, seed=self.seed())


class Delay(CallFault):
    """Delay half of the answers by 0.5 to 2 s."""

    name = "delay"
    needs = "a call"

    def inject(self) -> Injection:
        return self.cluster.delay(self.random.randint(5, 20) / 10, rate=RATE, seed=self.seed())


class SilenceWatch(CallFault):
    """Silence all open watches, for five times as long as other faults last."""

    name = "silence-watch"
    needs = "a watch"
    length = 5.0  # a program cannot tell a short silence from an election

    def inject(self) -> Injection:
        return self.cluster.silence_watch()


class CompactWatch(SilenceWatch):
    """Let all open watches fall behind, then compact the events that they missed."""

    name = "compact-watch"
    length = 0.5

    def end(self, done: Done) -> None:
        done.effect = 0
        try:
            with contextlib.suppress(FaultMissed):  # the program has closed its watches
                done.effect = self.cluster.compact_watch().hits
        finally:
            self._injection.heal()


class ExpireTokens(CallFault):
    """Expire all tokens."""

    name = "expire-tokens"
    needs = "a login"
    length = 0.0

    def inject(self) -> Injection:
        return self.cluster.expire_tokens()
