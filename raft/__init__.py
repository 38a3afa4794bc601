"""Raft consensus without I/O.

`Raft` is one member of a cluster. It has no clock, network or disk: a driver reports events to it
and carries out the effects it returns. This is the whole loop::

    member.tick()                        # events: time has passed,
    member.step(message)                 # a message has arrived,
    member.propose([b"data"])            # a client wants an entry in the log

    while member.has_ready():            # effects
        ready = member.ready()
        if ready.token:
            write(ready)                 # durably; then member.persisted(ready.token)
        send(ready.messages)             # and ready.messages_after once the batch is durable
        for term, kind, data in ready.committed:
            apply(data)                  # conf changes: member.apply_conf_change
        if ready.committed:
            member.applied_to(ready.committed_first + len(ready.committed) - 1)

README.md runs three members this way in 40 lines. Import from this module only: the others are
private to the package. The package needs only the standard library.
"""

from raft.confchange import (
    MAX_CHANGES,
    ConfChange,
    ConfChangeError,
    ConfChangeType,
    Transition,
    decode,
    encode,
)
from raft.decisions import Decision, Discarded, Position, Refusal, Vote
from raft.log import Log
from raft.raft import Raft
from raft.read_only import MAX_FORWARDED_BATCHES, MAX_PENDING_READS
from raft.rollbacks import awaits_first_commit, untagged
from raft.tracker import Progress, ProgressState
from raft.types import (
    CONF_CHANGE,
    ENTRY_OVERHEAD,
    FORCE_VOTE,
    MAX_COMMITTED_BYTES,
    NO_ANSWER,
    NORMAL,
    Config,
    ConfState,
    DropReason,
    Entry,
    EntryTerm,
    HardState,
    LostEntries,
    Message,
    MessageKind,
    ProposalDropped,
    RaftError,
    ReadIndexDropped,
    Ready,
    Role,
    SnapshotMeta,
    SoftState,
)

encode_conf_change = encode
decode_conf_change = decode

__all__ = [
    "CONF_CHANGE",
    "ENTRY_OVERHEAD",
    "FORCE_VOTE",
    "MAX_CHANGES",
    "MAX_COMMITTED_BYTES",
    "MAX_FORWARDED_BATCHES",
    "MAX_PENDING_READS",
    "NORMAL",
    "NO_ANSWER",
    "ConfChange",
    "ConfChangeError",
    "ConfChangeType",
    "ConfState",
    "Config",
    "Decision",
    "Discarded",
    "DropReason",
    "Entry",
    "EntryTerm",
    "HardState",
    "Log",
    "LostEntries",
    "Message",
    "MessageKind",
    "Position",
    "Progress",
    "ProgressState",
    "ProposalDropped",
    "Raft",
    "RaftError",
    "ReadIndexDropped",
    "Ready",
    "Refusal",
    "Role",
    "SnapshotMeta",
    "SoftState",
    "Transition",
    "Vote",
    "awaits_first_commit",
    "decode_conf_change",
    "encode_conf_change",
    "untagged",
]
