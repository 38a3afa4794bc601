"""What the docstring of `Message` promises, checked for every message that a member sends."""

from operator import attrgetter

from raft import Message, MessageKind

K = MessageKind
_NUMBERS = {"term", "log_term", "index", "commit", "reject", "reject_hint", "context"}
_USED = {
    K.APPEND: "term index log_term entries commit reject_hint context",
    K.APPEND_RESPONSE: "term index log_term commit reject reject_hint context",
    K.HEARTBEAT: "term commit log_term context",
    K.HEARTBEAT_RESPONSE: "term commit log_term context",
    K.VOTE: "term index log_term context",
    K.VOTE_RESPONSE: "term commit log_term reject",
    K.PRE_VOTE: "term index log_term",
    K.PRE_VOTE_RESPONSE: "term commit log_term reject",
    K.SNAPSHOT: "term snapshot",
    K.PROPOSE: "term entries",
    K.READ_INDEX: "commit log_term context",
    K.READ_INDEX_RESPONSE: "term index context",
    K.TIMEOUT_NOW: "term",
    K.TRANSFER_LEADER: "context",
}
_numbers = attrgetter("to", "from_", *_NUMBERS)
_unused = {
    kind: attrgetter(*{*_NUMBERS, "entries", "snapshot"} - set(used.split()))
    for kind, used in _USED.items()
}


def check_message(m: Message, sender: int) -> None:
    assert m.from_ == sender and m.to not in (0, sender), m
    assert max(_numbers(m)) < 1 << 63, f"the peer protocol cannot carry {m}"
    assert not any(_unused[m.kind](m)), f"a field of another kind is set: {m}"
