"""Words why members run but take no part: they lack a quorum, or their peers keep them out."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final

from kvstore.dashboard.monitor.commands import shell_word
from kvstore.dashboard.monitor.remedies import LOOK_AGAIN, REPLACE
from kvstore.dashboard.monitor.state import ClusterState, MemberState, Problem
from kvstore.dashboard.monitor.words import listing

BRANCH: Final = "branch"
_CAUSE: Final = (
    "they have committed different entries, because data directories were put back to earlier"
    " copies, or cloned."
)
_REJOIN: Final = "Then move the directories of the others aside, and start them with --join."


def reasons(state: ClusterState) -> dict[str, str]:
    """Return why members wait, by id: ``new``, ``moved`` or ``branch``."""
    serving = {member.id for member in state.members if member.serves}
    found = {id_: reason for member in state.members for id_, reason in member.waiting}
    for member in state.members:
        if member.serves and not member.learner:
            found |= {id_: reason for id_, reason in member.refused_peers if reason == BRANCH}
    return {id_: reason for id_, reason in found.items() if id_ not in serving}


def serves_elsewhere(state: ClusterState) -> bool:
    """Return whether there is a quorum, but only among members that did not answer."""
    return not state.quorum and any(member.others_serve for member in state.members)


def waiting_problems(
    state: ClusterState, answering: list[MemberState], *, comparable: bool
) -> Iterator[Problem]:
    """Yield a problem for each member that waits, and one for a missing quorum.

    Args:
        comparable: all logs are of one history, so that one of them is the newest.
    """
    names, waiting = {member.id: member.name for member in state.members}, reasons(state)
    quorum = state.quorum or serves_elsewhere(state)
    for id_, reason in sorted(waiting.items()):
        if text := _text(names.get(id_, f"member {id_}"), reason, quorum=quorum):
            yield Problem(reason, text, LOOK_AGAIN)
    if answering and not quorum and "moved" not in waiting.values():
        with_data = [member for member in answering if waiting.get(member.id) != "new"]
        branches = any(map(_refuses_branch, answering))
        yield _no_quorum(with_data if comparable else [], branches=branches)


def serving_sides(endpoints: Sequence[MemberState]) -> list[list[MemberState]]:
    """Return the endpoints that serve, grouped by their leader, if they refuse each other for
    their branches. Otherwise return nothing."""
    sides = defaultdict[tuple[str, int], list[MemberState]](list)
    for state in endpoints:
        if state.serves and not state.learner:
            sides[state.leader, state.term].append(state)
    split = sum(any(map(_refuses_branch, side)) for side in sides.values()) > 1
    return list(sides.values()) if split else []


def of_sides(sides: list[list[MemberState]]) -> Problem:
    each = "; ".join(listing([state.endpoint for state in side]) for side in sides)
    text = (
        f"These are separate clusters on different branches, and each accepts writes: {each}."
        f" {_CAUSE.capitalize()} Choose the side to keep, and export the keys that you need from"
        " the other. Then stop all members of that other side. For each that is not a clone,"
        f" {REPLACE}."
    )
    urls = shell_word(",".join(state.endpoint for side in sides for state in side))
    return Problem(BRANCH, text, f"ETCDCTL_ENDPOINTS={urls} kvstore endpoint status -w table")


def _refuses_branch(state: MemberState) -> bool:
    return any(reason == BRANCH for _, reason in state.refused_peers)


def _text(name: str, reason: str, *, quorum: bool) -> str:
    if reason == BRANCH and quorum:
        return (
            f"{name} is on another branch than the members that serve: {_CAUSE} To go on with their"
            f" data, stop {name}, {REPLACE}. If they run on the wrong directories or are clones,"
            " export the keys that they have written since, stop them, and start the right ones."
        )
    if reason == "new":
        return f"{name} runs, and waits until the others have a quorum without it, and admit it."
    if reason == "moved":
        step = (
            "It is admitted once its original is not running."
            if quorum
            else "Start the members that are down. If they are lost, its log names the flag that"
            " lets it take part."
        )
        return f"{name} runs under other peer URLs than before, so it may be a copy. {step}"
    return ""


def _no_quorum(with_data: list[MemberState], *, branches: bool) -> Problem:
    text = (
        "Nothing can be written, and reads may be stale. Service resumes when a majority of the"
        " members is connected. If they are lost for good or refuse to start,"
    )
    force = "once with --force-new-cluster"
    if branches or not with_data:
        text += (
            " stop all members, copy their data directories, and start one whose data you want to"
            f" keep {force}. {_REJOIN}"
        )
        if branches:
            text += (
                f" Members are on different branches: {_CAUSE} Writes from after a rollback are on"
                " the members that were put back."
            )
        return Problem("quorum", text, "kvstore status -w json")
    newest = max(with_data, key=_log_end)
    text += f" {newest.name} has the newest data of those that answer:"
    if newest.version:  # Status has answered, and Snapshot needs the same permission
        text += f" save it, stop all members, and start it {force}. {_REJOIN}"
        command = f"ETCDCTL_ENDPOINTS={shell_word(newest.endpoint)} kvstore snapshot save backup.db"
        return Problem("quorum", text, command)
    text += (
        f" stop all members, copy its data directory, and start it {force}. {_REJOIN} A login"
        " needs a quorum, and so does a start, so it gives no snapshot now."
    )
    return Problem("quorum", text, "kvstore status -w json")


def _log_end(member: MemberState) -> tuple[int, int]:
    """Order members as an election does. Of other servers, only the applied index is known."""
    return member.last_log_term or 0, member.last_log_index or member.applied_index or 0
