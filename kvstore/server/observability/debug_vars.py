"""/debug/vars: process and Raft status, in the form of Go's expvar.

It shows only values that exist here. Of Go's ``memstats`` these are the address space taken from
the system and the number of garbage collections.
"""

import gc
import json
import resource
import sys
from typing import Any

from kvstore.system import procfs
from kvstore.system.command_line import shown_arguments
from raft import Raft, Role

_STATES = {
    Role.FOLLOWER: "StateFollower",
    Role.CANDIDATE: "StateCandidate",
    Role.LEADER: "StateLeader",
    Role.PRE_CANDIDATE: "StatePreCandidate",
}


def debug_vars(raft: Raft) -> bytes:
    """Return the body: a JSON object with one variable per line, sorted by name."""
    values: dict[str, Any] = {
        "cmdline": shown_arguments(sys.argv),
        "file_descriptor_limit": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
        "memstats": _memory(),
        "raft.status": _raft_status(raft),
    }
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in values.items()]
    return ("{\n" + ",\n".join(lines) + "\n}\n").encode()


def _memory() -> dict[str, int]:
    usage = procfs.usage()
    collections = sum(generation["collections"] for generation in gc.get_stats())
    return ({"Sys": usage.virtual_bytes} if usage else {}) | {"NumGC": collections}


def _raft_status(raft: Raft) -> dict[str, Any]:
    """Return Raft's status as etcd prints it, ids in hexadecimal. Only a leader has `progress`."""
    progress = {}
    if raft.role is Role.LEADER:
        for peer in (*raft.conf_state.voters, *raft.conf_state.learners):
            tracked = raft.progress(peer)
            if tracked is not None:
                state = "State" + tracked.state.name.title()
                progress[f"{peer:x}"] = {
                    "match": tracked.match,
                    "next": tracked.next,
                    "state": state,
                }
    return {
        "id": f"{raft.id:x}",
        "term": raft.term,
        "vote": f"{raft.vote:x}",
        "commit": raft.commit_index,
        "lead": f"{raft.leader:x}",
        "raftState": _STATES[raft.role],
        "applied": raft.applied_index,
        "progress": progress,
        "leadtransferee": f"{raft.transferee:x}",
    }
