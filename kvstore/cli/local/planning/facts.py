"""The facts that `fact_gathering` gathers. They are the only input of `diagnosis` and `plan`."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto

from kvstore.server.identity.values import Identity
from kvstore.server.membership.cluster import MemberInfo
from raft import EntryTerm

MemberList = tuple[MemberInfo, ...]


def voters(members: MemberList) -> set[int]:
    return {info.id for info in members if not info.is_learner}


def is_quorum(ids: Iterable[int], members: MemberList) -> bool:
    return 2 * len(voters(members).intersection(ids)) > len(voters(members))


def label(info: MemberInfo) -> str:
    """Return a member's name, or its id if it has never started."""
    return info.name or f"{info.id:x}"


@dataclass(frozen=True, slots=True)
class Log:
    """The extent of a Raft log.

    Attributes:
        term, last: the untagged term and the index of its last entry.
        committed: the last index that it knows to be committed. Later entries may be, too.
        terms: (first index, tagged term) of its entries, ascending, as far back as they are known.
    """

    term: int = 0
    last: int = 0
    committed: int = 0
    terms: tuple[tuple[int, EntryTerm], ...] = ()

    @property
    def rank(self) -> tuple[int, int]:
        """Greater for the newer of two logs, as in Raft's elections."""
        return self.term, self.last

    def holds(self, other: Log) -> bool:
        """Return whether this log has all entries that the other knows to be committed."""
        return self.last >= other.committed and not self._differs_at(other.committed, other)

    def forks_from(self, other: Log) -> bool:
        """Return whether the two have committed different entries."""
        return self._differs_at(min(self.committed, other.committed), other)

    def _differs_at(self, index: int, other: Log) -> bool:
        return len({self._term_at(index), other._term_at(index)} - {None}) > 1

    def _term_at(self, index: int) -> EntryTerm | None:
        return next((term for first, term in reversed(self.terms) if first <= index), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Replica:
    """One member's copy of the data.

    Attributes:
        owner: the local member whose directory or process it is or was; "" for an added member.
        incarnation, member_id: the ids of its cluster incarnation and its member; 0 if unknown.
        log: how far its usable data reaches; None if it has none, or if that is unknown.
        lists: its committed member list, then the list after each later change in its log.
    """

    name: str
    owner: str = ""
    incarnation: int = 0
    member_id: int = 0
    log: Log | None = None
    lists: tuple[MemberList, ...] = ()

    @property
    def committed_members(self) -> MemberList:
        return self.lists[0]

    @property
    def latest_members(self) -> MemberList:
        return self.lists[-1]

    @property
    def may_vote(self) -> bool:
        return any(self.member_id in voters(members) for members in self.lists)


def log_of(replica: Replica | None) -> Log:
    """Return a replica's log, or else an empty one."""
    return replica.log if replica and replica.log else Log()


@dataclass(frozen=True, slots=True, kw_only=True)
class Directory(Replica):
    """A data directory that is not empty.

    Attributes:
        reached: the last committed index in any of its files, usable or not.
        removed: the ids that it knows to be removed.
        seed: the digest of the data that it was restored with, if it was.
        damage: why no member can run on it, such as "has no log".
        obstacle: why it cannot be read here, although it may be intact.
        has_log: `log` includes a log file that fits the database.
        is_replaced: somebody has copied or moved it here since its member last ran.
    """

    identity: Identity | None = None
    reached: int = 0
    removed: frozenset[int] = frozenset()
    seed: str = ""
    damage: str = ""
    obstacle: str = ""
    has_log: bool = False
    is_rescued: bool = False
    is_replaced: bool = False
    is_overwritten: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer(Replica):
    """A running member's report. It `serves` if a quorum has confirmed its read."""

    client_url: str = ""
    connected: frozenset[int] = frozenset()
    revision: int = 0
    database_bytes: int = 0
    serves: bool = False
    alarms: frozenset[str] = frozenset()

    @property
    def reaches_quorum(self) -> bool:
        return is_quorum({self.member_id, *self.connected}, self.committed_members)


class State(Enum):
    """The state of a local member's process."""

    STOPPED = auto()
    RUNNING = auto()
    STALLED = auto()  # it runs, but did not serve within the time for a start
    REFUSED = auto()  # it runs, and has reported that its peers have other data
    REMOVED = auto()  # it has exited on learning of its removal
    DAMAGED = auto()  # it has exited because of its directory
    FAILED = auto()  # it has exited for another reason

    @property
    def runs(self) -> bool:
        return self in (State.RUNNING, State.STALLED, State.REFUSED)


@dataclass(frozen=True, slots=True)
class LocalMember:
    """A member that ``kvstore local`` starts and stops. All others were *added* by the user.

    Attributes:
        cause: why it has ended or waits, as indented lines that continue a message.
    """

    name: str
    peer_url: str
    state: State = State.STOPPED
    cause: str = ""


@dataclass(frozen=True, slots=True)
class LastSeen:
    """The cluster as it last served, which its directories cannot show once they are replaced.

    Attributes:
        is_running: it has not been stopped in order, so it may have come further.
        warnings: those of a repair that has not finished.
    """

    incarnation: int = 0
    committed: int = 0
    revision: int = 0
    members: MemberList = ()
    is_running: bool = False
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Facts:
    """All inputs of a decision.

    Attributes:
        directories: while a quorum serves, those of running members are left out.
        gone: the added members that the user has declared lost for good.
    """

    members: tuple[LocalMember, ...]
    directories: tuple[Directory, ...]
    answers: tuple[Answer, ...]
    last_seen: LastSeen
    gone: frozenset[str] = frozenset()


def entry_of(name: str, peer_url: str, members: MemberList) -> MemberInfo | None:
    """Return a local member's entry. Its name counts if a ``member update`` changed its URL."""
    by_url = [info for info in members if peer_url in info.peer_urls]
    return next(iter(by_url or [info for info in members if info.name == name]), None)
