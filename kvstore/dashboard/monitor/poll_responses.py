"""Combines the responses of endpoints into the state of one cluster. It does no I/O."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations
from typing import Final, NamedTuple

from kvstore.client import Endpoint, InvalidSetting
from kvstore.client.endpoints import parse_endpoint
from kvstore.dashboard.monitor.diagnosis import comparison_of, problems_of, summary_of
from kvstore.dashboard.monitor.evidence import Quorum, quorum_of
from kvstore.dashboard.monitor.histories import OTHER_INCARNATION, is_foreign, main_incarnation
from kvstore.dashboard.monitor.member import url_of
from kvstore.dashboard.monitor.state import ClusterState, Comparison, Link, MemberState
from kvstore.dashboard.monitor.waiting import FORK
from kvstore.pb import rpc_pb2

CONNECT_S: Final = 5.0
"""How long after its start a member may lack peer connections without being reported."""


class Response(NamedTuple):
    """An endpoint's state, and the member list as it last gave it."""

    state: MemberState
    members: Sequence[rpc_pb2.Member]
    fresh: bool = True
    """Whether the member list is from the same poll as the state."""

    @property
    def is_current(self) -> bool:
        """Whether the member list is current. A member that is cut off has a stale list."""
        return self.fresh and self.state.serves and not self.state.learner


class PollResponses:
    """The responses of one poll. The first given endpoint with a member list sets the cluster
    id."""

    def __init__(
        self, given: Sequence[Response], discovered: Sequence[Response], *, secure: bool = False
    ) -> None:
        """`secure`: the given endpoints use TLS, so skip plain URLs to protect the password."""
        responses = [*given, *discovered]
        self._secure = secure
        self._given = [response.state for response in given]
        self._states = [response.state for response in responses]
        cluster_id = next((state.cluster_id for state, members, _ in given if members), "")
        if cluster_id:
            responses = [
                response for response in responses if response.state.cluster_id == cluster_id
            ]
        self._incarnation = main_incarnation(
            [(state, len(members)) for state, members, _ in responses]
        )
        newest = max(
            (
                response
                for response in responses
                if response.members and not self._foreign(response.state)
            ),
            key=lambda each: (each.is_current, each.state.serves, each.state.applied_index or 0),
            default=None,
        )
        self._member_list = newest.members if newest else []
        self._list_is_current = newest is not None and newest.is_current

    def uncovered(self) -> dict[str, Endpoint]:
        """Return the client URLs of the members that no given endpoint covers."""
        urls = {state.endpoint for state in self._given}
        ids = {state.id for state in self._given if not self._foreign(state)}
        endpoints: dict[str, Endpoint] = {}
        for member in self._member_list:
            advertised = self._advertised(member)
            if urls.isdisjoint(advertised) and f"{member.ID:x}" not in ids:
                endpoints |= advertised
        return endpoints

    def comparable(self) -> list[MemberState]:
        """Return the members that answer and should have the same data."""
        members, _ = self._members()
        own = [m for m in members if m.answers and m.cluster_id and not self._foreign(m)]
        return list({m.id: m for m in own if m.cluster_id == own[0].cluster_id}.values())

    def combined(self, comparison: Comparison) -> ClusterState:
        """Return the cluster's state, with its summary and problems."""
        members, strays = self._members()
        state = ClusterState(members, [_link(*pair) for pair in combinations(members, 2)])
        own = [member for member in members if not self._foreign(member)]
        state.quorum = any(member.serves and not member.learner for member in own)
        if self._member_list:
            state.member_list = "current" if self._list_is_current else "stale"
        state.quorum_lost = quorum_of(state) is Quorum.LOST
        state.term = max((member.term for member in own), default=0)
        state.revision = max((member.revision for member in own), default=0)
        leaders = [member for member in own if member.claims_to_lead and member.serves]
        if leader := max(leaders, key=lambda member: member.term, default=None):
            state.leader = leader.id
            state.term = leader.term or state.term  # without a login, its term is unknown
            for member in own:
                forked = (member.id, FORK) in leader.refused_peers  # its log is not comparable
                if (
                    leader.commit_index is not None
                    and member.applied_index is not None
                    and not forked
                ):
                    member.lag = max(leader.commit_index - member.applied_index, 0)
        names = {member.endpoint: member.name for member in members}
        foreign = [names.get(s.endpoint, s.endpoint) for s in self._states if self._foreign(s)]
        state.comparison = replace(comparison)
        state.comparison.text = comparison_of(state)
        state.summary = summary_of(state, foreign, self._states)
        state.problems = problems_of(state, strays, self._states)
        return state

    def _foreign(self, state: MemberState) -> bool:
        return is_foreign(state, self._incarnation)

    def _shows_its_id(self, state: MemberState) -> bool:
        """Return whether an endpoint has reported its member id in this cluster incarnation."""
        return state.answers and bool(state.id) and not self._foreign(state)

    def _advertised(self, member: rpc_pb2.Member) -> dict[str, Endpoint]:
        """Return a member's usable client URLs."""
        endpoints = {}
        for url in member.clientURLs:
            with contextlib.suppress(InvalidSetting):
                endpoint = parse_endpoint(url)
                if endpoint.secure or not self._secure:
                    endpoints[url_of(endpoint, tls=False)] = endpoint
        return endpoints

    def _members(self) -> tuple[list[MemberState], list[MemberState]]:
        """Return the members, and the given endpoints that belong to none of them."""
        members = []
        strays = self._given
        for member in self._member_list:
            id_ = f"{member.ID:x}"
            urls = self._advertised(member)
            matches = [
                s
                for s in self._states
                if s.id == id_ or (s.endpoint in urls and not self._shows_its_id(s))
            ]
            strays = [s for s in strays if s not in matches]
            if matches:
                state = max(matches, key=lambda s: (s.answers, not self._foreign(s), s.serves))
            else:
                url = next(iter(member.clientURLs), "")
                error = "another member answers there" if urls else "it has no TLS address"
                state = MemberState(endpoint=url, error=error if url else "")
            state = replace(state, id=id_, name=member.name or id_, learner=member.isLearner)
            members.append(replace(state, peer_urls=list(member.peerURLs)))
        strays = [replace(state, name=state.endpoint) for state in strays]
        members, strays = (
            (sorted(members, key=lambda m: m.name), strays) if members else (strays, [])
        )
        for state in filter(self._foreign, members):
            state.serves = False
            state.error = OTHER_INCARNATION
        return members, strays


def _link(one: MemberState, other: MemberState) -> Link:
    """Return the link, which is down if either end says so or they have not connected in time."""
    ends = one.id, other.id
    if OTHER_INCARNATION in (one.error, other.error):
        return Link(ends, False)
    if reports := {one.peers.get(other.id), other.peers.get(one.id)} - {None}:
        return Link(ends, all(reports))
    # Require peer URLs, which only listed members have. Two unlisted endpoints may be the same
    # member, or belong to different clusters.
    settled = all(m.serves and m.peer_urls and (m.uptime_s or 0) >= CONNECT_S for m in (one, other))
    return Link(ends, False if settled else None)
