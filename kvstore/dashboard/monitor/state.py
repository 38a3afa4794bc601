"""The monitor's view of a cluster. These fields are ``kvstore status -w json``.

Ids are hexadecimal, as etcdctl prints them. None means that the member did not report it.
"""

from dataclasses import dataclass, field
from typing import Literal


@dataclass(slots=True)
class MemberState:
    """One member, or an endpoint whose member is not known yet."""

    id: str = ""
    name: str = ""
    endpoint: str = ""
    """Empty if the member was added but has never started."""
    learner: bool = False
    answers: bool = False
    serves: bool = False
    """Whether it has answered a linearizable read (a learner: a serializable one). False for a
    member whose data comes from another bootstrap of the cluster."""
    error: str = ""
    claims_to_lead: bool = False
    leader: str = ""
    """The leader's id, according to this member."""
    cluster_id: str = ""
    version: str = ""
    term: int = 0
    revision: int = 0
    commit_index: int | None = None
    applied_index: int | None = None
    lag: int | None = None
    """Entries that the leader has committed and this member has not applied."""
    read_ms: float | None = None
    fsync_ms: float | None = None
    reads_per_s: float | None = None
    watchers: int | None = None
    keys: int | None = None
    is_kvstore: bool = False
    """Whether the member's metrics identify it as kvstore rather than etcd."""
    db_bytes: int | None = None
    db_in_use_bytes: int | None = None
    quota_bytes: int | None = None
    alarms: list[tuple[str, str]] = field(default_factory=list)
    """(kind, member id) of all alarms that this member knows."""
    peers: dict[str, bool] = field(default_factory=dict)
    """Whether it is connected to each peer."""
    login_error: str = ""
    """Why the login failed at a member that serves."""
    peer_urls: list[str] = field(default_factory=list)
    uptime_s: float | None = None
    """The age of its process when it gave its metrics."""
    history: str = ""
    """The id of the member's cluster incarnation. Empty on etcd and on older releases."""
    unreachable_peers: list[str] = field(default_factory=list)
    """Ids of connected peers that this member cannot reach at their peer URLs."""
    refused_peers: list[tuple[str, str]] = field(default_factory=list)
    """(claimed member id, reason) of the processes that it has just refused."""
    waiting: list[tuple[str, str]] = field(default_factory=list)
    """(member id, reason) of the members known to wait for admission, this member included."""
    others_serve: bool = False
    """Whether this member waits for admission while other members have a quorum."""
    last_log_term: int | None = None
    last_log_index: int | None = None
    has_leader: bool | None = None
    has_metrics: bool = False
    """Whether the scrape worked. If not, empty `peers`, `waiting` and refusals prove nothing."""
    known_peers: list[str] = field(default_factory=list)
    """Ids of all members that its metrics name. Empty on etcd 3.5."""
    alarms_known: bool = False
    """Whether the member has reported its alarms, even if there are none."""
    log_stalled: bool = False
    """Whether a write of its log hangs. It may serve reads all the same."""
    login_withheld: bool = False
    """Whether it needs a login, but got none because its address has no TLS and was not given."""
    release: str = ""
    """kvstore's own version, ``<0.13.0`` if it is too old to say, or ``etcd``. Empty if unknown."""
    certificates: dict[str, float] = field(default_factory=dict)
    """Seconds until each certificate file expires, by the name of its flag. Empty on etcd."""


@dataclass(frozen=True, slots=True)
class Link:
    """The connection between two members. `up` is None if it is not known."""

    ends: tuple[str, str]
    up: bool | None


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that needs attention, and the command that helps."""

    kind: str
    text: str
    command: str


@dataclass(slots=True)
class Comparison:
    """How far the members' data was compared, and the result."""

    method: str = "none"
    """``hash``: all keys and their history. ``sample``: the key count and some keys with their
    values. ``recent``: only the keys changed last. ``revision``: only that some members lack a
    committed revision. Or ``none``."""
    revision: int = 0
    members: list[str] = field(default_factory=list)
    """Ids of the members that were compared."""
    groups: list[list[str]] = field(default_factory=list)
    """Member ids grouped by equal data, the largest group first. Empty if all agree."""
    only_sampled: list[str] = field(default_factory=list)
    """Ids of the members that were only sampled while others were hashed, such as learners."""
    keys: int | None = None
    sampled_keys: int | None = None
    reason: str = ""
    """Why nothing was compared."""
    text: str = ""
    """The comparison's result in words."""


@dataclass(slots=True)
class ClusterState:
    members: list[MemberState]
    links: list[Link] = field(default_factory=list)
    summary: str = ""
    problems: list[Problem] = field(default_factory=list)
    quorum: bool = False
    """Whether a linearizable read has confirmed the quorum. False does not mean it is lost."""
    leader: str = ""
    """The leader's id."""
    term: int = 0
    revision: int = 0
    writes_per_s: float | None = None
    """New revisions per second, so a transaction counts once."""
    comparison: Comparison = field(default_factory=Comparison)
    quorum_lost: bool = False
    """The members in reach say that they have no leader, and are too few to elect one."""
    member_list: Literal["current", "stale", "unknown"] = "unknown"
    """``current``: a voter that serves has just given it. ``unknown``: `members` has only the
    given endpoints."""
