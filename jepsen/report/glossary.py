"""Explain checks, faults and errors to a reader who has never seen them."""

import re
from typing import Final

from kvstore.nemesis.catalogue import FAULTS

CHECKS: Final = {
    "run": "the run came to its end, and its history was checked",
    "episodes": "at rest, every answer was right, and no fault changed what a client can read",
    "recovery": "every member served again after each fault",
    "clients": "the clients could handle every answer",
    "hashes": "after each fault, all members held the same data and member list",
    "logs": "no member crashed or ended by itself",
    "faults": "members joined, left and stopped, snapshots restored, and no damage was served",
    "worth": "enough operations succeeded, and the faults hit",
    "calls": "each kind of call succeeded, and a fault or the state explains every error",
    "monotonic": "the revision in the answers never went back",
    "terms": "no term had two leaders, and no member forgot its term or its vote",
    "durability": "every acknowledged write is on every member at the end",
    "linearizable": "some order of the reads and writes of each key explains every answer",
    "revisions": "the order that the cluster's revisions claim explains every answer",
    "append": "transactions on several keys behaved as if they ran one at a time",
    "set": "no element that was added to a set got lost or appeared twice",
    "bank": "transfers between accounts were atomic, so the total never changed",
    "watch": "watchers got every event once and in order",
    "lease": "no lease ended early or came back",
    "lock": "a client that had lost its lock could no longer write",
    "kube": "guarded writes and list-and-watch caches worked as Kubernetes needs them",
    "ranges": "large lists, deletions and watches showed one revision, while others wrote",
    "burst": "each put in a burst of large values was applied exactly once",
    "expiry": "leases that nobody renewed expired on time",
    "lock-service": "Lock was granted only to the oldest live waiter, at rising revisions",
    "election": "only the oldest live candidate led, and Observe reported leaders in order",
    "watchers": "watches of every form got their events, or were told of the compaction",
    "requests": "every answer to a drawn request was the one that a model of the API gives",
    "keepalive": "no lease ended while its holder kept renewing it, and none came back",
    "metadata": "reads of leases, users, roles, members and alarms were up to date",
    "users": "revoked permissions and old passwords never worked, and valid ones always did",
}
"""Checker -> what holds if its verdict is valid."""

_ERRORS: Final = (
    (r"failed to connect|Connection refused", "The client could not connect to the member"),
    (r"DEADLINE_EXCEEDED", "No answer came in time"),
    (
        r"Socket closed|Connection reset|Stream removed|Broken pipe|GOAWAY|RST_STREAM|stream ended"
        r"|Cancelling all calls",
        "The connection broke during the call",
    ),
    (r"no leader|leader changed|leader fail|proposal dropped", "The leader was missing or changed"),
    (r"timed out", "No answer came in time"),
    (r"server stopped|member.* removed", "The member was stopping or had been removed"),
    (r"too many requests", "The member was overloaded"),
    (r"lease not found|lease ran out", "The lease had expired or was revoked"),
    (r"compacted", "The requested revision had been compacted"),
    (r"space exceeded", "The database was full"),
    (r"another transaction came between", "Another client changed the keys first"),
    (r"not enough money", "The account was too low for the transfer"),
)
_PREAMBLE: Final = "failed to connect to all addresses; last error: "
_PORT: Final = re.compile(r"(\d\.\d+|\]|localhost):\d+")


def error(message: str) -> str:
    """Return a plain explanation of an error, or its own text if it is unfamiliar."""
    meanings = (meaning for pattern, meaning in _ERRORS if re.search(pattern, message))
    return next(meanings, bare(message))


def bare(message: str) -> str:
    """Strip gRPC's preamble and port numbers, so that equal errors compare equal."""
    return _PORT.sub(r"\1:*", message.replace(_PREAMBLE, ""))


def fault(name: str) -> str:
    """Return what a kind of fault does, or "" for an unfamiliar one."""
    return FAULTS[name].meaning if name in FAULTS else ""
