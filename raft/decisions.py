"""Decisions that a member reports so that people can follow them. No driver has to act on them."""

from enum import Enum
from typing import NamedTuple


class Refusal(Enum):
    """Why a vote was refused."""

    OLD_TERM = "the candidate's term is over"
    HEARS_LEADER = "this member still hears from a leader"
    HAS_VOTED = "this member has already voted in this term"
    HAS_LEADER = "this term already has a leader"
    LOG_BEHIND = "the candidate's log is behind"
    WRITING_VOTE = "this member is still writing its term or vote to the disk"


class Position(NamedTuple):
    """The last entry of a log. Its term has no tag, so the greater position is more up to date."""

    term: int
    last_index: int


class Vote(NamedTuple):
    """A vote that was granted or refused. A candidate grants one to itself."""

    candidate: int
    term: int
    """The term that the candidate wants to lead."""
    is_pre_vote: bool
    refusal: Refusal | None
    candidate_log: Position
    own_log: Position


class Discarded(NamedTuple):
    """Entries that a follower has dropped for its leader's, without knowing them as committed."""

    first_index: int
    last_index: int
    last_term: int
    leader: int
    for_snapshot: bool
    """Whether a snapshot has replaced them. It may contain some of them."""


type Decision = Vote | Discarded
