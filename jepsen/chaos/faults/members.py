"""Add, remove and replace members while clients write."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

from jepsen.chaos.faults.base import (
    EXIT_S,
    ChangeStuck,
    Done,
    Fault,
    all_running,
    fewer_than_three,
)
from jepsen.verdict import Finding
from kvstore.testing import Cluster, NotInTime, membership
from kvstore.testing.processes import PROGRAM

JOIN_S = 4.0
"""About the time that a member needs to replace itself."""


@contextlib.contextmanager
def _must_complete(cluster: Cluster) -> Iterator[None]:
    """Raise ChangeStuck for a change that the cluster had every member and the full time for."""
    began = time.monotonic()
    try:
        yield
    except NotInTime as error:
        # No member is started during a wait, so one that runs now has run throughout.
        if all_running(cluster) and time.monotonic() - began >= membership.CHANGE_S:
            raise ChangeStuck(str(error)) from error
        raise


def _remove(fault: Fault, number: int, done: Done) -> None:
    """Remove a running member, and check that it ends by itself."""
    cluster, member = fault.cluster, fault.cluster.members[number]
    with _must_complete(cluster):
        membership.unlist(cluster, number, membership.CHANGE_S)
    try:
        # It may stay while no voter answers, so its time counts only once they serve.
        cluster.wait_ready(timeout_s=membership.CHANGE_S)
        if not fault.ends(number, EXIT_S):
            text = f"{member.name} still ran {EXIT_S:g} s after its removal"
            done.findings.append(Finding("removed member runs on", text))
    finally:
        member.kill()


class AddMember(Fault):
    """Add a learner and promote it; later remove it."""

    name = "add-member"
    takes_long = True
    ends_members = True

    def begin(self) -> Done:
        with _must_complete(self.cluster):
            self._added = self.cluster.add_member(learner=True)
        try:
            with _must_complete(self.cluster):
                self.cluster.promote_member(self._added)
        except Exception:
            with contextlib.suppress(Exception):  # report the error of the promotion, not this one
                self.cluster.remove_member(self._added)
            raise
        done = self.hits(self._added)  # only now: before its removal it has no reason to end
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        _remove(self, self._added, done)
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
        _remove(self, self._victim, done)
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        with _must_complete(self.cluster):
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
        with _must_complete(self.cluster):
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
