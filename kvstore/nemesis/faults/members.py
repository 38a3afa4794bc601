"""Add, remove and replace members while clients write."""

import contextlib
import time
from functools import partial

import grpc

from jepsen.verdict import Finding
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.credentials.rpc_errors import retry
from kvstore.cluster.members import membership
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.nemesis.faults import changes
from kvstore.nemesis.faults.base import (
    EXIT_S,
    Done,
    Fault,
    Resource,
    fewer_than_three,
)
from kvstore.nemesis.faults.syncs import STALL_S, SyncFault
from kvstore.pb import rpc_pb2

REMOVAL_TIMEOUT_S = 0.5
"""How long an operator waits for a change that has no quorum."""
JOIN_S = 4.0
"""About the time that a member needs to replace itself."""


def _remove(fault: Fault, number: int, done: Done) -> None:
    """Remove a running member, and check that it ends by itself."""
    cluster = fault.cluster
    member = fault.cluster.members[number]
    changes.unlist(cluster, number)
    try:
        # A removed member may stay while no voter answers, so first wait for the voters.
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
    _resources = Resource.PROCESSES

    def begin(self) -> Done:
        self._added = changes.spare_member(self.cluster)
        done = Done(self.names([self._added]))
        changes.replace(self.cluster, self._added, done, learner=True)
        self.hits(self._added)  # only now, so that an exit while joining is reported
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        _remove(self, self._added, done)
        done.effect += 1


class AddMemberAndRestart(AddMember):
    """Add and promote a learner, and later remove it. A server test restarts a member between."""

    def end(self, done: Done) -> None:
        self._restart_another(done)
        super().end(done)

    def _restart_another(self, done: Done) -> None:
        """Check that a member still knows of the promotion after a restart."""
        cluster = self.cluster
        added = self.cluster.members[self._added]
        witness = self.random.choice([i for i in self.up() if i != self._added])
        name = cluster.members[witness].name
        done.targets.append(name)
        done.detail = f"{name} restarts"
        cluster.kill(witness)

        def check() -> None:
            request = rpc_pb2.MemberListRequest(linearizable=True)
            listed = cluster.admin.call(witness, "Cluster/MemberList", request).members
            done.checked = 1
            if not any(added.peer_url in m.peerURLs and not m.isLearner for m in listed):
                text = f"after a restart, {name} does not list {added.name} as a voter"
                done.findings.append(Finding("promotion forgotten", text))

        cluster.start(witness, wait=False)
        changes.await_service(cluster, witness)
        changes.complete(cluster, partial(retry, check, what=f"{name} lists the members"))


class RemoveMember(Fault):
    """Remove a member (the leader in half of the cases), and later add a new member."""

    name = "remove-member"
    takes_long = True
    ends_members = True
    _resources = Resource.PROCESSES

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster)

    def begin(self) -> Done:
        self._victim = self.leader_or_any()
        done = self.hits(self._victim)
        _remove(self, self._victim, done)
        done.effect = 1
        return done

    def end(self, done: Done) -> None:
        changes.replace(self.cluster, self._victim, done)
        done.effect += 1


class ReplaceMember(Fault):
    """Remove a member, wipe its data, and add the member back, usually as a learner first."""

    name = "replace-member"
    ends_members = True
    _resources = Resource.PROCESSES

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
        learner = self.random.random() < 0.8
        changes.replace(self.cluster, self._victim, done, learner=learner)
        done.detail = "first a learner" if learner else "a voter at once"
        done.effect += 1


class ReplaceFailing(SyncFault):
    """Add a voter, then stall a follower's disk. Remove that follower before the new voter starts.

    The follower never returns. The other members are a quorum, so they must serve.
    """

    name = "replace-failing"
    takes_long = True
    ends_members = True
    length = 0.0
    _resources = Resource.PROCESSES | Resource.PEER_LINKS

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return fewer_than_three(cluster) or super().available(cluster)

    def begin(self) -> Done:
        cluster = self.cluster
        leader = self.leader()
        # `FullDisk` still needs the one member that has a disk of its own.
        on_shared_disk = [
            i for i in self.up() if cluster.members[i].data_dir.parent == cluster.directory
        ]
        self._victim = self.random.choice([i for i in on_shared_disk if i != leader])
        self._new = changes.spare_member(cluster)
        victim_id = cluster.status(self._victim, membership.CHANGE_S).header.member_id
        changes.add(cluster, self._new)
        done = self.hits(self._victim)
        done.detail = f"by {cluster.members[self._new].name}"
        self.change_syncs(self._victim, STALL_S)
        with contextlib.suppress(grpc.RpcError):
            removal = rpc_pb2.MemberRemoveRequest(ID=victim_id)
            cluster.admin.call(leader, "Cluster/MemberRemove", removal, REMOVAL_TIMEOUT_S)
        cluster.members[self._victim].removed = True
        return done

    def end(self, done: Done) -> None:
        try:
            changes.start_new(self.cluster, self._new, done)
            changes.unlist(self.cluster, self._victim)
        finally:
            done.effect = self.mend_syncs()
            self.cluster.members[self._victim].kill()


class Rejoin(Fault):
    """Wipe a member's data and restart it with --join. Kill it once while it rejoins."""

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
        cluster = self.cluster
        member = self.cluster.members[self._victim]
        others = [cluster.members[n].own_endpoint for n in cluster.numbers if n != self._victim]
        join_env = {"ETCD_JOIN_REPLACE": "true"}
        if tls := cluster.tls:
            others = [f"https://{endpoint}" for endpoint in others]
            files = {"CACERT": tls.cacert, "CERT": tls.cert, "KEY": tls.key}
            join_env |= {f"ETCD_JOIN_{name}": path for name, path in files.items() if path}
        join_env["ETCD_JOIN"] = ",".join(others)
        if cluster.root_password:
            join_env["ETCD_JOIN_USER"] = f"root:{cluster.root_password}"
        membership.wipe(cluster, self._victim)
        saved_env, member.environment = member.environment, member.environment | join_env
        try:
            cluster.start(self._victim, wait=False)
            time.sleep(self.random.uniform(0.0, JOIN_S))
            member.kill()
            cluster.start(self._victim, timeout_s=membership.CHANGE_S)
        finally:
            member.environment = saved_env
        done.effect += 1
