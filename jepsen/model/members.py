"""The rules of the Cluster service, for changes of learners that never start."""

from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import urlsplit

from jepsen.model.rule import Rule, expect, refuse_with, require
from jepsen.model.state import State
from kvstore.api import errors
from kvstore.pb import rpc_pb2
from kvstore.pb.rpc_pb2 import Member


def _listed(state: State) -> list[Member]:
    return [state.members[member_id] for member_id in sorted(state.members)]


def _are_valid(urls: Sequence[str]) -> bool:
    """Return whether there are URLs, and each has a known scheme, a port and no path (CLU-03)."""
    split = [urlsplit(url) for url in urls]
    return bool(urls) and all(
        s.scheme in ("http", "https") and s.port and not s.path for s in split
    )


def _are_taken(state: State, urls: Sequence[str], own_id: int = 0) -> bool:
    others = [member for member in state.members.values() if own_id != member.ID]
    return any(url in member.peerURLs for member in others for url in urls)


def _add(state: State, request: Any, response: Any) -> Any:
    has_learner = any(member.isLearner for member in state.members.values())
    refusals = {
        errors.MEMBER_BAD_URLS: not _are_valid(request.peerURLs),
        errors.PEER_URL_EXIST: _are_taken(state, request.peerURLs),
        errors.TOO_MANY_LEARNERS: request.isLearner and has_learner,
    }
    refuse_with(status for status, applies in refusals.items() if applies)
    new_id = response.member.ID
    expect(new_id and new_id not in state.members, f"chose the ID {new_id:x}, which is not new")
    added = Member(ID=new_id, peerURLs=request.peerURLs, isLearner=request.isLearner)
    state.members[new_id] = added
    state.added_at = state.answered_at
    return rpc_pb2.MemberAddResponse(member=added, members=_listed(state))


def _remove(state: State, request: Any, response: Any) -> Any:
    require(request.ID in state.members, errors.MEMBER_NOT_FOUND)
    del state.members[request.ID]
    return rpc_pb2.MemberRemoveResponse(members=_listed(state))


def _update(state: State, request: Any, response: Any) -> Any:
    refusals = {
        errors.MEMBER_NOT_FOUND: request.ID not in state.members,
        errors.PEER_URL_EXIST: _are_taken(state, request.peerURLs, request.ID),
    }
    refuse_with(status for status, applies in refusals.items() if applies)
    state.members[request.ID].peerURLs[:] = request.peerURLs
    return rpc_pb2.MemberUpdateResponse(members=_listed(state))


def _promote(state: State, request: Any, response: Any) -> Any:
    require(request.ID in state.members, errors.MEMBER_NOT_FOUND)
    learner = state.members[request.ID]
    require(learner.isLearner, errors.MEMBER_NOT_LEARNER)
    require(learner.name, errors.LEARNER_NOT_READY)  # it has no name until it starts (CLU-01)
    learner.isLearner = False
    return rpc_pb2.MemberPromoteResponse(members=_listed(state))


def _list(state: State, request: Any, response: Any) -> Any:
    return rpc_pb2.MemberListResponse(members=_listed(state))


RULES: Final[dict[str, Rule]] = {
    "Cluster/MemberAdd": _add,
    "Cluster/MemberRemove": _remove,
    "Cluster/MemberUpdate": _update,
    "Cluster/MemberPromote": _promote,
    "Cluster/MemberList": _list,
}
