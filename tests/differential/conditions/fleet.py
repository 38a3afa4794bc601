"""The processes of one run, and what the operator knows about them."""

import contextlib
import http.client
import json
from collections.abc import Iterable
from dataclasses import dataclass

import grpc

from kvstore.cluster.members import probes
from tests.harness.cluster import Cluster

ASK_S = 2.0
"""Timeout of one request."""


@dataclass(frozen=True, slots=True)
class MemberList:
    """The members as one of them lists them, by their numbers in the test cluster."""

    voters: frozenset[int]
    learners: frozenset[int] = frozenset()

    @property
    def members(self) -> frozenset[int]:
        return self.voters | self.learners


class Fleet:
    """Members by their numbers in `cluster`.

    Attributes:
        ids: member -> its member id, once a list or a response has shown it.
        lists: member -> the list that it reported last.
        latest: the newest list that the operator has seen.
        leader: the last member that was seen to lead.
        acknowledged: the keys that were put.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.founders = frozenset(range(len(cluster.members)))
        self.ids: dict[int, int] = {}
        self.lists: dict[int, MemberList] = {}
        self.latest = MemberList(self.founders)
        self.leader = 0
        self.acknowledged: set[str] = set()
        self._joined_with: dict[int, frozenset[int]] = {}

    @property
    def started(self) -> set[int]:
        """The members that have had a process."""
        return {i for i, member in enumerate(self.cluster.members) if member.process is not None}

    @property
    def running(self) -> set[int]:
        """The members that have a process, frozen or not."""
        return {i for i, member in enumerate(self.cluster.members) if member.running}

    @property
    def active(self) -> set[int]:
        """The members that run and are not frozen."""
        return {i for i, member in enumerate(self.cluster.members) if member.active}

    def log(self, number: int) -> str:
        """Return what all processes of a started member have logged."""
        return self.cluster.members[number].log_path.read_text(errors="replace")

    def launch(self, number: int) -> None:
        """Start a founder with the founders' list, and any other member with a reported one."""
        is_founder = number in self.founders
        members = self.founders if is_founder else self._list_to_join_with(number)
        urls = ",".join(f"m{i}={self.cluster.members[i].peer_url}" for i in sorted(members))
        state = "new" if is_founder else "existing"
        self.cluster.launch(number, f"--initial-cluster={urls}", f"--initial-cluster-state={state}")

    def _list_to_join_with(self, number: int) -> frozenset[int]:
        for listed in (self.latest, *self.lists.values()):
            if number in listed.members:
                self._joined_with[number] = listed.members
                break
        return self._joined_with[number]

    def read_lists(self) -> dict[int, MemberList]:
        """Look for the leader, and return the lists of the members that answer."""
        responses = {i: listed for i in sorted(self.active) if (listed := self.read_list(i))}
        self.lists |= responses
        leaders = (i for i in responses if probes.claims_to_lead(self.cluster, i))
        self.leader = next(leaders, self.leader)
        self.latest = responses.get(self.leader) or next(iter(responses.values()), self.latest)
        return responses

    def read_list(self, number: int) -> MemberList | None:
        """Ask at the peer port, which answers without a quorum, unlike a client port at a start."""
        place = self.cluster.members[number].place
        connection = http.client.HTTPConnection(place.host, place.peer_port, timeout=ASK_S)
        with contextlib.closing(connection):
            try:
                connection.request("GET", "/members")
                members = json.load(connection.getresponse()) or []  # null from a joining etcd
            except OSError, ValueError, http.client.HTTPException:
                return None
        return self.note_list((m["id"], m["peerURLs"][0], m.get("isLearner")) for m in members)

    def note_list(self, members: Iterable[tuple[int, str, bool]]) -> MemberList | None:
        """Note the ids in a list of (id, peer URL, is learner). Return None for an empty list."""
        numbers = {member.peer_url: i for i, member in enumerate(self.cluster.members)}
        voters, learners = set(), set()
        for member_id, url, is_learner in members:
            self.ids[numbers[url]] = member_id
            (learners if is_learner else voters).add(numbers[url])
        return MemberList(frozenset(voters), frozenset(learners)) if voters else None

    def put(self, number: int, key: str) -> bool:
        """Try one put, and return whether it was acknowledged."""
        try:
            self.cluster.client(number).put(key.encode(), timeout=ASK_S)
        except grpc.RpcError:
            return False
        self.acknowledged.add(key)
        return True
