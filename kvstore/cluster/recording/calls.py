"""One call, as its client saw it. Times are nanoseconds since the run began.

Keys are kept in full. Values are shortened, and a long response keeps only its first keys. No field
can hold a password or a token.

A request to kube-apiserver is a call too. Its spans are those of the keys under which
kube-apiserver stores the objects, and a resourceVersion is a revision.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final, NamedTuple

from kvstore.api.operations import READS, Compare, Operation, Span, Txn, actions_of

OK: Final = "OK"
OPEN: Final = "OPEN"
"""The code of a call that has not ended."""
WRITE_VERBS: Final = frozenset({"create", "update", "patch", "delete", "deletecollection"})
VERBS: Final = WRITE_VERBS | {"get", "list", "watch"}
"""The methods of requests to kube-apiserver."""
STREAMS: Final = frozenset({"Watch", "LeaseKeepAlive", "Observe", "watch"})
WAITING: Final = STREAMS | {"Lock", "Campaign", "Snapshot"}
"""Methods that take long without any fault, and that clients cancel in ordinary use."""
_REJECTIONS: Final = (
    "NOT_FOUND",
    "INVALID",
    "PERMISSION",
    "FAILED_PRE",
    "OUT_OF",
    "ALREADY",
    "UNAUTHENTICATED",
    "400",
    "401",
    "403",
    "409",
    "410",
    "415",
    "422",
)
"""Prefixes of the status codes with which a healthy server rejects a request."""
_REFUSING: Final = ("fail", "fail-release", "fail-write")
"""The faults that answer a write with an error of their choice, and do not forward it."""


class Ending(StrEnum):
    OPEN = auto()
    CLOSED = auto()
    """The client has closed the watch."""
    CUT = auto()
    """The watch's stream has broken."""
    COMPACTED = auto()
    CANCELLED = auto()
    """The server has cancelled the watch."""


@dataclass(slots=True, eq=False)
class Watch:
    """One watch of a stream. Its client was sent all its events from `first` to `last`.

    Attributes:
        start_revision: the requested revision; 0 for "from now".
        first: 0 until the client is sent `created`.
        initial: it begins with an event for each object that exists, so it is a read too.
        lists: it also marks the end of those events, so its client learns what has been deleted.
        selector: its label and field selectors. They may quote anything, so they are never saved.
    """

    span: Span
    start: int
    start_revision: int = 0
    puts: bool = True
    deletes: bool = True
    first: int = 0
    last: int = 0
    end: int = 0
    ending: Ending = Ending.OPEN
    initial: bool = False
    lists: bool = False
    selector: tuple[str, str] = field(default=("", ""), repr=False)

    @property
    def broken(self) -> bool:
        """Whether something other than its client has ended the watch."""
        return self.ending not in (Ending.OPEN, Ending.CLOSED)


@dataclass(slots=True)
class Renewal:
    """A keep-alive. `ttl` is 0 if the lease had ended, and None without a response."""

    time: int
    lease: int
    ttl: int | None = None


class Hit(NamedTuple):
    """A moment at which a fault in the proxy has acted on a call."""

    time: int
    fault: str


@dataclass(slots=True, eq=False)
class Call:
    """One call to the cluster.

    Attributes:
        method: such as "Put", or one of `VERBS`; for other HTTP requests, the path.
        key: the first key in the request, or the path of a resource.
        given_up: its client has ended it, and not the member or a fault.
        revision: the revision that it created, even if a fault kept the response from the client.
        read_at: the revision in the header of the member's response.
        lease, ttl: the lease's id and TTL, for a call on one lease.
        holder: the holder of the Lease that kube-apiserver returned. `ttl` is its duration.
        heard: when the client of a stream was last sent a response.
    """

    start: int
    end: int
    method: str
    key: bytes = b""
    member: str = ""
    code: str = OK
    message: str = ""
    hits: tuple[Hit, ...] = ()
    given_up: bool = False
    request: Operation | Txn | None = None
    revision: int = 0
    read_at: int = 0
    lease: int = 0
    ttl: int | None = None
    holder: str = ""
    heard: int = 0
    watches: Sequence[Watch] = ()
    renewals: Sequence[Renewal] = ()

    @property
    def fault(self) -> str:
        """The name of the last fault that hit the call, or ""."""
        return self.hits[-1].fault if self.hits else ""

    @property
    def answered(self) -> bool:
        """Whether the call succeeded, or learned that an object is missing or exists."""
        exists = self.method == "create" and self.code.startswith("409")
        return self.code == OK or self.code.startswith("404") or exists

    @property
    def failed(self) -> bool:
        """Whether the client saw a failure. The end of a watch stream always counts as one."""
        if self.code == OPEN or (self.given_up and self.method in WAITING):
            return False
        return not self.answered or self.method == "Watch"

    @property
    def rejected(self) -> bool:
        """Whether the call failed in a way that no retry of the same request can change."""
        return self.code.startswith(_REJECTIONS) and self.failed and self.fault not in _REFUSING

    @property
    def finds_no_lease(self) -> bool:
        """Whether the server rejected the call with "lease not found"."""
        return "lease not found" in self.message and self.rejected

    @property
    def holds_lease(self) -> bool:
        """Whether the call took or renewed a Lease of Kubernetes, and its client knows that."""
        return self.method in WRITE_VERBS and self.code == OK and bool(self.holder and self.ttl)

    @property
    def refused(self) -> bool:
        """Whether the member has certainly not applied the call."""
        never_sent = self.fault in _REFUSING
        return never_sent or self.code in ("NOT_FOUND", "RESOURCE_EXHAUSTED", "UNAUTHENTICATED")

    @property
    def only_reads(self) -> bool:
        return self.request is not None and actions_of(self.request) <= READS

    def operations(self, *, all_branches: bool = False) -> Sequence[Operation]:
        """Return the operations that ran, or that may have run if there was no response."""
        if not isinstance(self.request, Txn):
            return () if self.request is None else (self.request,)
        parts = self.request.parts(all_branches=all_branches)
        return [part for part in parts if isinstance(part, Operation)]

    def leases(self) -> set[int]:
        """Return the leases that the call's writes name, in any branch."""
        return {each.lease for each in self.operations(all_branches=True)} - {0}

    def compares(self) -> Sequence[Compare]:
        """Return the conditions of a Txn, at any depth."""
        if not isinstance(self.request, Txn):
            return ()
        parts = self.request.parts(all_branches=False)
        return [each for part in parts if isinstance(part, Txn) for each in part.compares]
