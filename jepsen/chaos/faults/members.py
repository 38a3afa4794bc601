"""Add, remove and replace members while clients write."""

from __future__ import annotations

import contextlib
import time

from jepsen.chaos.faults.base import Done, Fault, fewer_than_three
from kvstore.testing import Cluster, membership
from kvstore.testing.processes import PROGRAM

JOIN_S = 4.0
"""About the time that a member needs to replace itself."""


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


class Rejoin(Fault):
    """Destroy a member's disk. It replaces itself with --join, and is killed once on the way."""

    name = "rejoin"
    takes_long = True
    ends_members = True

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        if cluster.program != tuple(PROGRAM) or any(member.program for member in cluster.members):
            return "only this version of kvstore has --join"
        return fewer_than_three(cluster)

    def begin(self) -> Done:
        self._victim = self.random.choice(self.up())
        done = self.hits(self._victim)
        self.cluster.kill(self._victim)
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        cluster, member = self.cluster, self.cluster.members[self._victim]
        others = [cluster.members[n].own_endpoint for n in cluster.numbers if n != self._victim]
        variables = {"ETCD_JOIN_REPLACE": "true"}
        if tls := cluster.tls:
            others = [f"https://{endpoint}" for endpoint in others]
            files = {"CACERT": tls.cacert, "CERT": tls.cert, "KEY": tls.key}
            variables |= {f"ETCD_JOIN_{name}": path for name, path in files.items() if path}
        variables["ETCD_JOIN"] = ",".join(others)
        if cluster.root_password:
            variables["ETCD_JOIN_USER"] = f"root:{cluster.root_password}"
        membership.wipe(cluster, self._victim)
        usual, member.environment = member.environment, member.environment | variables
        try:
            cluster.start(self._victim, wait=False)
            time.sleep(self.random.uniform(0.0, JOIN_S))
            member.kill()
            cluster.start(self._victim, timeout_s=membership.CHANGE_S)
        finally:
            member.environment = usual
        done.effect += 1
