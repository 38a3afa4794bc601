"""One real `Raft` in a chosen state, and what it says: for tests that play the other members."""

from random import Random

from raft_messages import check_message

from raft import (
    NORMAL,
    Config,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageKind,
    Raft,
    Ready,
    Role,
    SnapshotMeta,
    untagged,
)
from raft.types import TERM_MASK

ELECTION_TICK = 10


def tagged(term: int, fork: int = 0) -> int:
    """`term` with a tag, unless it has one. Later terms get smaller tags, so code that orders terms
    by their tags always gets the wrong answer. Another `fork` reuses a term after a rollback."""
    if not 0 < term <= TERM_MASK:
        return term
    return (1000 - 10 * term + fork) * (TERM_MASK + 1) + term


def entries_of(*terms: int) -> list[Entry]:
    """Entries with these terms and distinct data."""
    return [(term, NORMAL, b"%d.%d" % (at, untagged(term))) for at, term in enumerate(terms, 1)]


def make(
    member: int = 1,
    voters: tuple[int, ...] = (1, 2, 3),
    *,
    log: tuple[int, ...] = (),
    term: int = 0,
    vote: int = 0,
    commit: int = 0,
    conf: ConfState | None = None,
    first: SnapshotMeta | None = None,
    applied: int | None = None,
    seed: int = 1,
    tags: bool = True,
    **settings: object,
) -> Raft:
    """A member restarted with entries of the terms `log`, by default from index 1 on.

    As in the server, it detects rollbacks, and its old and new entries have tags. The extensions
    that change the paper's conversations are off: PreVote, CheckQuorum and `be_thrifty`.
    """
    conf = conf or ConfState(voters)
    options = {
        "election_tick": ELECTION_TICK,
        "heartbeat_tick": 1,
        "pre_vote": False,
        "check_quorum": False,
        "detect_rollbacks": tags,
        **settings,
    }
    snapshot = first or SnapshotMeta(0, 0, conf)
    term = max(term, *map(untagged, (*log, snapshot.term)))
    raft = Raft(
        Config(id=member, **options),  # type: ignore[arg-type]
        hard_state=HardState(term, vote, max(commit, snapshot.index)),
        snapshot=snapshot,
        entries=entries_of(*(map(tagged, log) if tags else log)),
        applied=snapshot.index if applied is None else applied,
        random=Random(seed),
    )
    if tags:
        raft.start_tagging()
    return raft


def carry_out(raft: Raft, ready: Ready) -> list[Message]:
    """Everything a Ready asks for, at once; returns the messages in the order they leave."""
    if ready.token:
        raft.persisted(ready.token)
    if ready.committed:
        raft.applied_to(ready.committed_first + len(ready.committed) - 1)
    messages = ready.messages + ready.messages_after
    for message in messages:
        check_message(message, raft.id)
    return messages


def settle(raft: Raft) -> list[Message]:
    """Carry out Readys until there is none left; returns all messages."""
    messages: list[Message] = []
    for _ in range(100):
        if not raft.has_ready():
            assert raft.ready() == Ready(), "has_ready hides an effect"
            return messages
        messages += carry_out(raft, raft.ready())
    raise AssertionError("the member always has another Ready")


def of_kind(messages: list[Message], kind: MessageKind) -> list[Message]:
    return [message for message in messages if message.kind is kind]


def answer(request: Message, kind: MessageKind, **fields: object) -> Message:
    """An answer to `request` from its receiver, in the same term unless told otherwise."""
    values = {"term": request.term, **fields}
    return Message(kind, request.from_, request.to, **values)  # type: ignore[arg-type]


def elected(raft: Raft) -> Raft:
    """Make `raft` leader, with the votes of everyone; the first APPENDs are taken away."""
    raft.campaign()
    messages = settle(raft)
    for asked, given in (
        (MessageKind.PRE_VOTE, MessageKind.PRE_VOTE_RESPONSE),
        (MessageKind.VOTE, MessageKind.VOTE_RESPONSE),
    ):
        for request in of_kind(messages, asked):
            raft.step(answer(request, given))
        messages += settle(raft)
    assert raft.role is Role.LEADER
    return raft


def ack(raft: Raft, member: int, index: int | None = None) -> list[Message]:
    """`member` acknowledges the leader's log up to `index` (all of it by default)."""
    raft.step(
        Message(
            MessageKind.APPEND_RESPONSE,
            raft.id,
            member,
            raft.term,
            index=raft.last_index if index is None else index,
        )
    )
    return settle(raft)


def streaming_leader(**options: object) -> Raft:
    """A leader whose followers have acknowledged its whole log."""
    leader = elected(make(**options))  # type: ignore[arg-type]
    for member in leader.tracker.peers:
        ack(leader, member)
    return leader


def following(raft: Raft, leader: int = 2) -> Raft:
    """Let `raft` hear from `leader`; its answer is taken away."""
    raft.step(Message(MessageKind.HEARTBEAT, raft.id, leader, raft.term or 1))
    settle(raft)
    return raft


def in_role(role: Role, **options: object) -> Raft:
    """A member that has just taken `role`; its messages are taken away."""
    raft = make(pre_vote=role is Role.PRE_CANDIDATE, **options)  # type: ignore[arg-type]
    if role is Role.LEADER:
        elected(raft)
    elif role is not Role.FOLLOWER:
        raft.campaign()
    settle(raft)
    assert raft.role is role
    return raft


def append(
    raft: Raft,
    prev: int,
    prev_term: int,
    *terms: int,
    leader: int = 2,
    term: int | None = None,
    commit: int = 0,
) -> Message:
    """An APPEND from `leader` with entries of `terms` after (prev, prev_term)."""
    sent = max(raft.term, *map(untagged, terms), 0) if term is None else term
    if raft.tagging:
        prev_term, terms = tagged(prev_term), tuple(map(tagged, terms))
    entries = [(t, NORMAL, b"%d.%d" % (prev + at, untagged(t))) for at, t in enumerate(terms, 1)]
    return Message(MessageKind.APPEND, raft.id, leader, sent, prev_term, prev, entries, commit)


def entries_in(raft: Raft) -> list[Entry]:
    """The log, from first_index on."""
    return raft.log.slice(raft.first_index, raft.last_index + 1, 1 << 30)


def terms_of(raft: Raft) -> list[int]:
    """The terms in the log, without their tags."""
    return [untagged(term) for term, _, _ in entries_in(raft)]
