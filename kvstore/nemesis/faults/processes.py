"""Kill, terminate and pause members."""

import contextlib
import signal
from abc import abstractmethod
from typing import Final

from jepsen.verdict import Finding
from kvstore.cluster.processes.launch import NotInTime
from kvstore.nemesis.faults.base import EXIT_S, Done, Fault, Resource

GRACEFUL: Final = (0, -signal.SIGTERM)
"""Exit codes after SIGTERM. etcd cleans up and then lets the signal end it."""


class Kill(Fault):
    """SIGKILL members, then start them again."""

    ends_members = True
    _resources = Resource.PROCESSES

    @abstractmethod
    def victims(self) -> list[int]:
        """Return the members to kill."""

    def begin(self) -> Done:
        self.chosen = self.victims()
        done = self.hits(*self.chosen)
        self.cluster.kill(*self.chosen)
        done.effect = len(self.chosen)
        return done

    def end(self, done: Done) -> None:
        self.cluster.start(*self.chosen, wait=False)


class KillOne(Kill):
    """SIGKILL one member, then start it."""

    name = "kill"

    def victims(self) -> list[int]:
        return [self.felt(self.random.choice(self.up()))]


class KillLeader(Kill):
    """SIGKILL the leader, then start it."""

    name = "kill-leader"

    def victims(self) -> list[int]:
        return [self.leader()]


class KillMajority(Kill):
    """SIGKILL a majority at once, then start them."""

    name = "kill-majority"

    def victims(self) -> list[int]:
        return self.random.sample(self.up(), len(self.cluster.numbers) // 2 + 1)


class KillAll(Kill):
    """SIGKILL all members at once, then start them."""

    name = "kill-all"

    def victims(self) -> list[int]:
        return self.up()


class Terminate(Fault):
    """SIGTERM one member, then start it, as in a rolling restart."""

    name = "terminate"
    ends_members = True
    _resources = Resource.PROCESSES

    def begin(self) -> Done:
        self._victim = self.random.choice(self.up())
        done = self.hits(self._victim)
        try:
            code = self.cluster.stop(self._victim, EXIT_S)
            problem = "" if code in GRACEFUL else f"ended with {code} at SIGTERM"
        except NotInTime:
            # If a wrapper script blocks signals, `kill` raises too, and the server is not blamed.
            self.cluster.members[self._victim].kill()
            problem = f"still ran {EXIT_S:g} s after SIGTERM"
        done.effect = 1
        if problem:
            done.findings.append(Finding("no graceful end", f"{done.targets[0]} {problem}"))
        return done

    def end(self, done: Done) -> None:
        if not self.cluster.members[self._victim].running:
            self.cluster.start(self._victim, wait=False)


class Pause(Fault):
    """SIGSTOP one member (in a server test, a minority of the members), then SIGCONT."""

    name = "pause"
    _resources = Resource.PROCESSES

    def victims(self) -> list[int]:
        first, *others = self.minority()
        return list(dict.fromkeys([self.felt(first), *others]))

    def begin(self) -> Done:
        self.chosen = self.victims()
        for number in self.chosen:
            self.cluster.pause(number)
        return Done(self.names(self.chosen), effect=len(self.chosen))

    def end(self, done: Done) -> None:
        for number in self.chosen:
            with contextlib.suppress(RuntimeError):
                self.cluster.resume(number)


class PauseLeader(Pause):
    """SIGSTOP the leader, then SIGCONT. It wakes up believing that it is still the leader."""

    name = "pause-leader"

    def victims(self) -> list[int]:
        return [self.leader()]
