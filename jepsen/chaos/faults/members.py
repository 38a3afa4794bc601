"""Add, remove and replace members while clients write."""

from __future__ import annotations

import contextlib

from jepsen.chaos.faults.base import Done, Fault, fewer_than_three
from kvstore.testing import Cluster


class AddMember(Fault):
    """Add a learner and promote it; later remove it."""

    name = "add-member"
    takes_long = True
    ends_members = True

    def begin(self) -> Done:
        self._added = self.cluster.add_member(learner=True)
        try:
            self.cluster.promote_member(self._added)
        except Exception:
            with contextlib.suppress(Exception):  # report the error of the promotion, not this one
                self.cluster.remove_member(self._added)
            raise
        done = self.hits(self._added)  # only now: before its removal it has no reason to end
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        self.cluster.remove_member(self._added)
        done.effect += 1


class RemoveMember(Fault):
    """Remove a member, half of the time the leader; later add a new one in its place."""

    name = "remove-member"
    takes_long = True
    ends_members = True

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster)

    def begin(self) -> Done:
        leads = self.random.random() < 0.5
        self._victim = self.leader() if leads else self.random.choice(self.up())
        done = self.hits(self._victim)
        self.cluster.remove_member(self._victim)
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        self.cluster.replace_member(self._victim)
        done.effect += 1


class ReplaceMember(Fault):
    """Destroy a member's disk and add it again, half of the time as a learner first."""

    name = "replace-member"
    ends_members = True

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster)

    def begin(self) -> Done:
        self._victim = self.random.choice(self.up())
        done = self.hits(self._victim)
        self.cluster.kill(self._victim)
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        learner = self.random.random() < 0.5
        self.cluster.replace_member(self._victim, learner=learner)
        if learner:
            self.cluster.promote_member(self._victim)
        done.detail = "first a learner" if learner else "a voter at once"
        done.effect += 1
