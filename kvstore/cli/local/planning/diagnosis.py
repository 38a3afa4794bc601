"""Concludes which data belongs to the cluster, and what is wrong with each member.

Directories may be missing, damaged, old copies, or from another cluster, so no single one can be
trusted. `Diagnosis` answers three questions in order, from the `Facts` alone:

1. Which cluster incarnation is ours? `_incarnation` chooses it, and `_directories_of` drops the
   directories of all others.
2. Which replica has our newest data? A member that serves has it. Otherwise `newest_of` prefers
   the log that contains the commits of the most members, and then the newest log by Raft's rule.
3. Why must a local member not start? `_problem` compares each member with that replica.

Example: three members are stopped, and the file ``served`` records incarnation 7.

    directory     incarnation   last index   problem
    infra1.etcd   7             40           none; it is `newest`
    infra2.etcd   7             38           none
    infra3.etcd   8             99           has the data of another cluster

The longest log does not count, because its incarnation is not the one that served last. infra2 is
only behind, which Raft repairs. `plan` continues this example.

The first row that applies chooses the incarnation:

    case                                                  incarnation
    a local member serves, or an added one serves in      that one; the recorded one if several do
      the recorded incarnation
    the user has restored a snapshot for every member     none yet
    a replica has the recorded incarnation, or a used     the recorded one
      directory has lost its identity file
    otherwise                                             one that serves, else the most frequent

A member that serves has no problem, and neither has one that was started in a new cluster. For any
other member, the first row that applies names the problem:

    process   case                                        problem
    runs      it reports another incarnation              OTHER_CLUSTER
    runs      no quorum serves                            FORKED if its log has forked, else none
    runs      the member list lacks it                    REMOVED
    runs      its peers refuse it                         FORKED
    down      no directory; listed, but never started     none: it can join
    down      no directory                                has no data
    down      its directory is not one of ours            OTHER_CLUSTER
    down      its files are damaged                       `Directory.damage`
    down      its id is that of another local member      has another member's directory
    down      it has committed other entries than newest  FORKED
    down      it is known to have run on since            has an old copy of its directory
    down      the cluster has removed its id              REMOVED
    down      it has exited because of its directory      cannot use its directory

If `rescue` has saved a member's files, any of these is reported as the loss of its directory.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from kvstore.cli.local.planning.facts import (
    Directory,
    Facts,
    LocalMember,
    MemberList,
    Replica,
    State,
    entry_of,
    is_quorum,
    label,
    log_of,
    voters,
)
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.node.bootstrap import FIRST_INDEX

REMOVED: Final = "was removed from the cluster"
OTHER_CLUSTER: Final = "has the data of another cluster"
FORKED: Final = "has other data than its peers"


class Diagnosis:
    """The conclusions from one set of facts.

    Attributes:
        incarnation: the cluster incarnation that counts as this cluster; 0 if none is known.
        directories, answers, serving: only those of this cluster.
        newest: a member that serves, or else the replica with the newest usable data.
        members: the latest member list of `newest`.
        problems: name of a local member -> why it must not start, such as "has no data".
    """

    def __init__(self, facts: Facts) -> None:
        self.facts = facts
        self.incarnation = _incarnation(facts)
        self.directories = _directories_of(self.incarnation, facts.directories)
        self.answers = [each for each in facts.answers if each.incarnation == self.incarnation]
        self.serving = [each for each in self.answers if each.serves]
        self.newest = (
            self.serving[0] if self.serving else newest_of([*self.directories, *self.answers])
        )
        self.members: MemberList = self.newest.latest_members if self.newest else ()
        self.problems = {m.name: why for m in facts.members if (why := self._problem(m))}

    @property
    def findings(self) -> list[str]:
        return [f"{name} {problem}" for name, problem in self.problems.items()]

    @property
    def is_new(self) -> bool:
        """Whether there is no trace of any data, so that the members may found a cluster."""
        found = (d for d in self.facts.directories if d.owner)
        is_used = any(d.incarnation or d.seed or d.obstacle or not _is_unused(d) for d in found)
        return not is_used and not any(answer.incarnation for answer in self.answers)

    @property
    def possible_lists(self) -> list[MemberList]:
        """The member lists that may be in force."""
        seen = self.facts.last_seen
        newest = self.newest
        lists = [
            *(newest.lists if newest else ()),
            *(a.committed_members for a in self.answers if not a.log),
        ]
        committed = newest.log.committed if newest and newest.log else 0
        if seen.members and (seen.incarnation != self.incarnation or seen.committed > committed):
            lists.append(seen.members)
        return lists

    def directory(self, member: LocalMember) -> Directory | None:
        """Return the directory on which a member would start, whichever cluster it is of."""
        found = (d for d in self.facts.directories if d.owner == member.name and not d.is_rescued)
        return next(found, None)

    def entry(self, member: LocalMember) -> MemberInfo | None:
        return entry_of(member.name, member.peer_url, self.members)

    def member_id(self, member: LocalMember) -> int:
        """Return the id under which a member would start; 0 if it is unknown."""
        directory = self.directory(member)
        entry = self.entry(member)
        return (directory.member_id if directory else 0) or (entry.id if entry else 0)

    def serves(self, member: LocalMember) -> bool:
        return any(answer.owner == member.name for answer in self.serving)

    def added(self, members: MemberList) -> list[MemberInfo]:
        """Return the members of a list that ``kvstore local`` cannot stop."""
        local = [entry_of(m.name, m.peer_url, members) for m in self.facts.members]
        return [info for info in members if info not in local or self.runs_elsewhere(info)]

    def unlisted(self) -> tuple[str, ...]:
        """Return the added members that were seen last, but are not in the newest data."""
        listed = {info.peer_urls for info in self.members}
        seen = self.added(self.facts.last_seen.members)
        return tuple(label(info) for info in seen if info.peer_urls not in listed)

    def has_added_majority(self, members: MemberList) -> bool:
        return is_quorum((info.id for info in self.added(members)), members)

    def silent_voters(self) -> list[MemberInfo]:
        """Return the added voters that do not answer."""
        added = self.added(self.members)
        return [info for info in added if not info.is_learner and not self.runs_elsewhere(info)]

    def runs_elsewhere(self, info: MemberInfo) -> bool:
        return any(not answer.owner and answer.member_id == info.id for answer in self.answers)

    def is_outdated(self, directory: Directory) -> bool:
        """Return whether its member is known to have run on from where a directory ends."""
        log = directory.log
        identity = directory.identity
        if log is None:
            return False
        twins = (d.log for d in self.directories if d.member_id == directory.member_id and d.log)
        recorded = (info.dir_incarnation for info in self.members if info.id == directory.member_id)
        # A sole voter stores the entry that adds a second one.
        is_sole_voter = voters(directory.latest_members) == {directory.member_id}
        has_grown = voters(self.members) != {directory.member_id}
        return (
            any(twin.rank > log.rank for twin in twins)
            or (identity is not None and any(map(identity.is_superseded_by, recorded)))
            or (is_sole_voter and has_grown and 0 < log.last < log_of(self.newest).committed)
        )

    def _problem(self, member: LocalMember) -> str:
        if self.serves(member) or (self.is_new and member.state is not State.STOPPED):
            return ""
        problem = self._while_running(member) if member.state.runs else self._while_down(member)
        was_rescued = any(d.is_rescued and d.owner == member.name for d in self.facts.directories)
        return "lost its directory while it ran" if problem and was_rescued else problem

    def _while_running(self, member: LocalMember) -> str:
        answers = (answer for answer in self.facts.answers if answer.owner == member.name)
        if any(answer.incarnation not in (0, self.incarnation) for answer in answers):
            return OTHER_CLUSTER
        if not self.serving:  # both sides log a refusal, so only the directories can tell
            return FORKED if self._is_forked(self.directory(member)) else ""
        if self.entry(member) is None:
            return REMOVED
        return FORKED if member.state is State.REFUSED else ""

    def _while_down(self, member: LocalMember) -> str:
        directory = self.directory(member)
        entry = self.entry(member)
        if directory is None:
            may_join = member.state is State.STOPPED and self._awaits_first_start(entry)
            return "" if may_join else "has no data"
        own_id = directory.member_id
        holder = next((info for info in self.members if info.id == own_id), None)
        others = [self.entry(other) for other in self.facts.members if other is not member]
        is_unlisted = bool(self.serving and own_id) and holder is None
        is_barred = isinstance(self.newest, Directory) and own_id in self.newest.removed
        rows = (
            (directory not in self.directories, OTHER_CLUSTER),
            (bool(directory.damage), directory.damage),
            (holder not in (None, entry) and holder in others, "has another member's directory"),
            (self._is_forked(directory), FORKED),
            (self.is_outdated(directory), "has an old copy of its directory"),
            (member.state is State.REMOVED or is_unlisted or is_barred, REMOVED),
            (member.state is State.DAMAGED, f"cannot use its directory (see {member.name}.log)"),
        )
        return next((problem for holds, problem in rows if holds), "")

    def _awaits_first_start(self, entry: MemberInfo | None) -> bool:
        if entry is None:
            return False
        known = [entry, *(info for info in self.facts.last_seen.members if info.id == entry.id)]
        return not any(info.started or info.dir_incarnation for info in known)

    def _is_forked(self, directory: Directory | None) -> bool:
        newest = self.newest.log if self.newest else None
        return bool(newest and directory and directory.log and directory.log.forks_from(newest))


def newest_of(replicas: Sequence[Replica]) -> Replica | None:
    """Return the replica with the newest usable data. After a fork, the larger side wins."""
    usable = [(replica, replica.log) for replica in replicas if replica.log]

    def preference(replica: Replica) -> tuple[object, ...]:
        assert replica.log is not None
        is_intact = isinstance(replica, Directory) and not replica.damage
        # A member may have applied new entries to an old database that was copied over its own.
        may_have_gap = (
            isinstance(replica, Directory) and replica.is_overwritten and not replica.has_log
        )
        held = {each.owner or each.member_id for each, log in usable if replica.log.holds(log)}
        return not may_have_gap, len(held), replica.log.rank, is_intact, replica.log.committed

    return max((replica for replica, _ in usable), key=preference, default=None)


def _is_unused(directory: Directory) -> bool:
    return directory.log is not None and directory.log.last <= FIRST_INDEX


def _incarnation(facts: Facts) -> int:
    """Prefer the cluster that serves, then the one that served last, then the most replicas."""
    last = facts.last_seen.incarnation
    serving = [
        a.incarnation for a in facts.answers if a.serves and (a.owner or a.incarnation == last)
    ]
    if serving:
        return last if last in serving else serving[0]
    if _is_restored_by_user(facts):
        return 0
    usable = [d for d in facts.directories if d.log or d.obstacle]
    # A directory that has only lost its identity file may still have the newest writes.
    has_unidentified = any(d.owner and not d.incarnation and not _is_unused(d) for d in usable)
    if last and (has_unidentified or any(r.incarnation == last for r in (*usable, *facts.answers))):
        return last
    urls = {member.peer_url for member in facts.members}
    peers = [
        a for a in facts.answers if any(urls.intersection(i.peer_urls) for i in a.committed_members)
    ]
    counts = Counter(r.incarnation for r in (*peers, *(d for d in usable if d.owner)))
    del counts[0]
    serving = [answer.incarnation for answer in peers if answer.serves]
    return max(counts, key=lambda each: (each in serving, counts[each]), default=0)


def _is_restored_by_user(facts: Facts) -> bool:
    """Return whether a restore has replaced a quorum that had outlived any rescued directories."""
    local = [d for d in facts.directories if d.owner]
    restored = [d for d in local if d.seed and not d.incarnation and _is_unused(d)]
    rescued = {d.owner for d in local if d.is_rescued}
    return len(restored) == len(facts.members) > 2 * len(rescued)


def _directories_of(incarnation: int, directories: Sequence[Directory]) -> list[Directory]:
    """Select by the identity files. Where files are lost or mixed, compare the entries instead."""
    named = [d for d in directories if incarnation and d.incarnation == incarnation]
    certain = [(d.log, d.seed) for d in named if d.log and d.has_log]

    def belongs(directory: Directory) -> bool:
        log = directory.log
        if directory not in named and (directory.incarnation or not directory.owner):
            return not incarnation and bool(directory.owner) and log is None
        if log is None or not certain:
            return True
        if directory.seed and _is_unused(directory):  # the user has restored a snapshot there
            return any(seed == directory.seed for _, seed in certain)
        return not all(log.forks_from(other) for other, _ in certain)

    return list(filter(belongs, directories))
