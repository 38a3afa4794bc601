"""Writes Raft's votes and discarded entries to the member's log."""

import logging
from collections.abc import Mapping

from kvstore.server.membership.cluster import MemberInfo
from raft import Decision, Discarded, Position, Vote

log = logging.getLogger("raft")


def log_decision(decision: Decision, own_id: int, members: Mapping[int, MemberInfo]) -> None:
    def name(member_id: int) -> str:
        info = members.get(member_id)
        return (info and info.name) or f"{member_id:x}"

    if isinstance(decision, Discarded):
        fields = {
            "first_index": decision.first_index,
            "last_index": decision.last_index,
            "last_term": decision.last_term,
            "leader": name(decision.leader),
        }
        reason = "a snapshot replaces them" if decision.for_snapshot else "the leader's log differs"
        log.info("%s discarded entries: %s", name(own_id), reason, extra=fields)
        return
    log.info(
        "%s %s %s a %s for term %d: %s",
        name(own_id),
        "refused" if decision.refusal else "granted",
        "itself" if decision.candidate == own_id else name(decision.candidate),
        "pre-vote" if decision.is_pre_vote else "vote",
        decision.term,
        _reason(decision, own_id),
        extra={"candidate_log": _end(decision.candidate_log), "own_log": _end(decision.own_log)},
    )


def _reason(vote: Vote, own_id: int) -> str:
    if vote.refusal:
        return vote.refusal.value
    return "it campaigns" if vote.candidate == own_id else "the candidate's log is up to date"


def _end(position: Position) -> str:
    return f"index {position.last_index}, term {position.term}"
