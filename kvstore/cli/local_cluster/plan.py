"""Decides the next step of a start or a repair from the facts alone. This module has no I/O.

The mildest step that can work wins: start members, replace members, and last rebuild the cluster.
The caller looks again after each step, so a run that was killed needs no memory of its progress.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from kvstore.cli.local_cluster.diagnosis import (
    FORKED,
    OTHER_CLUSTER,
    REMOVED,
    Diagnosis,
    newest_of,
)
from kvstore.cli.local_cluster.facts import (
    Answer,
    Directory,
    Facts,
    LastSeen,
    LocalMember,
    Log,
    MemberList,
    Replica,
    State,
    is_quorum,
    label,
    voters,
)
from kvstore.server.members.cluster import MemberInfo


@dataclass(frozen=True, slots=True)
class Done:
    """Nothing is left to do."""


@dataclass(frozen=True, slots=True)
class Refuse:
    """Change nothing. `needs_repair`: a repair can go on where this start cannot."""

    reason: str
    needs_repair: bool = False


@dataclass(frozen=True, slots=True)
class Start:
    """Start the members that do not run yet, and wait until all of `names` serve.

    Attributes:
        members: the list that a member without data joins; empty to found a cluster.
        awaited: added members that are down, and without which there is no quorum.
    """

    names: tuple[str, ...]
    members: MemberList
    awaited: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Replace:
    """Remove `old` from the member list, and let `names` join the `serving` members anew."""

    names: tuple[str, ...]
    old: MemberList
    serving: tuple[Answer, ...]
    as_learners: bool


@dataclass(frozen=True, slots=True)
class Rebuild:
    """Restore all local members from `source` as a new cluster, which is empty without one."""

    source: Replica | None


@dataclass(frozen=True, slots=True)
class Plan:
    """Attributes:
    findings: what is wrong with the members.
    losses: the reasons why acknowledged writes may be missing after the step.
    dropped: the added members that the step leaves out of the cluster.
    """

    step: Done | Refuse | Start | Replace | Rebuild
    findings: tuple[str, ...] = ()
    losses: tuple[str, ...] = ()
    dropped: tuple[str, ...] = ()


def plan_repair(facts: Facts) -> Plan:
    """Return the next step towards a cluster in which all local members serve."""
    found = Diagnosis(facts)
    plan = _with_quorum(found) if found.serving else _start_quorum(found) or _rebuild(found)
    return replace(plan, findings=_findings(found))


def plan_start(facts: Facts) -> Done | Refuse | Start:
    """Return the next step of a plain start, which leaves damaged members down."""
    # A copy that was put back in place is as good as any other, if its log fits its database.
    copies = (
        replace(d, damage="") if d.is_overwritten and d.has_log else d for d in facts.directories
    )
    facts = replace(facts, directories=tuple(copies))
    found = Diagnosis(facts)
    if not found.is_new and found.incarnation != facts.last_seen.incarnation:
        # The user has replaced all data, as in a restore.
        found = Diagnosis(replace(facts, last_seen=LastSeen()))
    if found.serving:
        if pending := _pending(found):
            return Start(_names(pending), found.members)
        if any(map(found.serves, facts.members)):
            return Done()
    elif found.is_new and all(member.state is State.STOPPED for member in facts.members):
        return _split(found) or Start(_names(facts.members), ())
    elif plan := _start_quorum(found) or _start_quorum(found, awaits_added=True):
        assert isinstance(plan.step, Start | Refuse)
        if not any(_later_entries(found, found.newest)):
            return plan.step
    reasons = [*_findings(found), *_later_entries(found, found.newest)]
    reasons += [f"{label(info)} does not answer" for info in _silent(found)]
    if isinstance(found.newest, Directory) and found.newest.is_rescued:
        reasons.append("the newest data is in *.rescued-* (move it away to go on without it)")
    because = " and ".join(reasons) or "its members lack the newest data, or refuse each other"
    if found.serving:
        return _failure(found) or Refuse(f"no local member serves, because {because}", True)
    no_quorum = Refuse(f"the cluster has no quorum, because {because}", needs_repair=True)
    return _failure(found) or _split(found) or no_quorum


def unreadable_member(name: str) -> str:
    """Return the advice for an added member that has the newest data, but cannot hand it out."""
    return (
        f"{name} has the newest data, which cannot be read while it runs. Stop it, copy its data"
        f" directory next to infra1.log as {shlex.quote(f'{name}.etcd')}, and repair again"
    )


# A quorum serves.


def _with_quorum(found: Diagnosis) -> Plan:
    # A learner that has never started is left from a join, and only a join promotes it.
    pending = [m for m in _pending(found) if found.directory(m) or not _is_learner(found, m)]
    if pending:
        return Plan(Start(_names(pending), found.members))
    broken = [member for member in found.facts.members if not found.serves(member)]
    if not broken:
        return Plan(_alarm(found) or Done())
    old = tuple(entry for member in broken if (entry := found.entry(member)))
    rest = tuple(info for info in found.members if info not in old)
    if refusal := _failure(found) or _cannot_join(found, old, rest):
        return Plan(refusal)
    losses = [*_missing_entries(found, found.newest), *_later_entries(found, found.newest)]
    apart = (m for m in broken if found.problems.get(m.name) in (FORKED, OTHER_CLUSTER))
    losses += [f"{m.name} has entries that the others lack" for m in apart if m.state.runs]
    # A learner cannot cost the quorum if its start fails, but by default there is room for one.
    as_learners = not any(info.is_learner for info in rest)
    step = Replace(_names(broken), old, tuple(found.serving), as_learners)
    return Plan(step, losses=tuple(losses))


def _pending(found: Diagnosis) -> list[LocalMember]:
    """Return the members that do not serve, but have yet to get their chance."""
    untried = (m for m in found.facts.members if m.state in (State.STOPPED, State.RUNNING))
    return [m for m in untried if m.name not in found.problems and not found.serves(m)]


def _is_learner(found: Diagnosis, member: LocalMember) -> bool:
    entry = found.entry(member)
    return entry is not None and entry.is_learner and not member.state.runs


def _cannot_join(found: Diagnosis, old: MemberList, rest: MemberList) -> Refuse | None:
    if running := [info for info in old if found.runs_elsewhere(info)]:
        return Refuse(f"{_at(running)} is running outside of kvstore local. Stop it first")
    reachable = {i for answer in found.serving for i in (answer.member_id, *answer.connected)}
    count = len(voters(rest))
    if count > 1 and 2 * len(voters(rest) & reachable) <= count + 1:  # see `rules.check_add`
        down = [info for info in rest if info.id in voters(rest) - reachable]
        return Refuse(
            f"the cluster takes no further member without {_at(down)}. Start what is down, or run"
            f" `kvstore member remove {down[0].id:x}`"
        )
    return None


def _alarm(found: Diagnosis) -> Refuse | None:
    if not any(answer.has_corrupt_alarm for answer in found.serving):
        return None
    return Refuse(
        "all members run, but a CORRUPT alarm is set. If the member in `kvstore alarm list` is not"
        " replaced yet, move its directory away and repair again. Then run `kvstore alarm disarm`"
    )


# No quorum serves.


def _start_quorum(found: Diagnosis, *, awaits_added: bool = False) -> Plan | None:
    """Plan the start of a quorum that has the newest data; None if there is no such quorum."""
    facts = found.facts
    able = [m for m in facts.members if m.state is State.STOPPED or m.state.runs]
    sound = [member for member in able if member.name not in found.problems]
    if any(member.state is State.STALLED for member in sound):
        return None
    unread = [m for m in sound if (d := found.directory(m)) and d.obstacle]
    if unread and found.newest is None:  # a member can convert etcd's directory, for example
        return Plan(Start(_names(unread), ()))
    added = [answer for answer in found.answers if not answer.owner]
    replicas = [*filter(None, map(found.directory, sound)), *added]
    first = newest_of([r for r in replicas if any(r.member_id in voters(each) for each in r.lists)])
    if first is None or not _log(first).holds(_log(found.newest)):
        return None
    # The others need a removed member's vote until they know that the removal is committed.
    retiring = [m for m in able if found.problems.get(m.name) == REMOVED]
    sound += [m for m in retiring if _id(found, m) in voters(first.lists[0])]
    awaited = _silent(found) if awaits_added else []
    present = {_id(found, m) for m in sound} | {answer.member_id for answer in added}
    present |= {info.id for info in awaited}
    members = next((each for each in first.lists if is_quorum(present, each)), None)
    if members is None or not sound:
        return None
    needs_added = is_quorum((info.id for info in found.added(members)), members)
    if not needs_added and (refusal := _split(found)):
        return Plan(refusal)
    chosen = _electing(found, sound, added, _log(first), members)
    step = Start(_names(chosen), found.members, tuple(map(label, awaited)))
    return Plan(step, losses=(*_missing_entries(found, first), *_later_entries(found, first)))


def _electing(
    found: Diagnosis,
    sound: Sequence[LocalMember],
    added: Sequence[Answer],
    newest: Log,
    members: MemberList,
) -> Iterator[LocalMember]:
    """Yield as many members as can run without a quorum that lacks the `newest` log.

    If they are old copies, such a quorum could overwrite acknowledged entries at that log's end.
    """
    ranks = {member: _log(found.directory(member)).rank for member in sound}
    behind = {answer.member_id for answer in added if _log(answer).rank < newest.rank}
    for member in sorted(sound, key=lambda each: (each.state.runs, ranks[each]), reverse=True):
        if ranks[member] >= newest.rank:
            yield member
        elif member.state.runs or not is_quorum({*behind, _id(found, member)}, members):
            behind.add(_id(found, member))
            yield member


def _rebuild(found: Diagnosis) -> Plan:
    if refusal := _failure(found) or _split(found) or _obstacle(found):
        return Plan(refusal)
    unaccounted = _unaccounted(found)
    source, directory = found.newest, newest_of(found.directories)
    if directory is not None:
        has_all_acknowledged = not unaccounted and _log(directory).holds(_log(source))
        if has_all_acknowledged or _log(directory).rank >= _log(source).rank:
            source = directory
    if isinstance(source, Answer) and source.owner:
        source = directory  # its directory is damaged, and so would its snapshot be
    if isinstance(source, Answer) and _log(source).last > _log(source).committed:
        return Plan(Refuse(unreadable_member(source.name)))  # a snapshot lacks these entries
    losses = [*_missing_entries(found, source), *_later_entries(found, source)]
    if source is None:
        losses = ["no directory has a readable database, so the cluster begins empty"]
    elif unaccounted:
        losses.append(f"{', '.join(unaccounted)} may have acknowledged more than {source.name} has")
    added = {info.id: info for each in found.possible_lists for info in found.added(each)}
    down = {info.name for info in added.values() if info.started and not found.runs_elsewhere(info)}
    if unaccounted and (unasked := ", ".join(sorted(down - found.facts.gone))):
        losses.append(f"the data of {unasked} counts only if you start it before the repair")
    if isinstance(source, Directory) and source.is_overwritten:
        losses.append(f"{source.name} was overwritten while in use")
    others = (d for d in found.facts.directories if d.owner and d not in found.directories)
    losses += [f"{d.name} {OTHER_CLUSTER}, which is left out" for d in others]
    return Plan(Rebuild(source), (), tuple(losses), tuple(sorted(map(label, added.values()))))


def _unaccounted(found: Diagnosis) -> list[str]:
    """Return the voters without an intact directory, if they could have committed a write alone."""
    rejected = [found.directory(m) for m in found.facts.members if m.state is State.DAMAGED]
    intact = {
        d.member_id
        for d in found.directories
        if d.has_log and not (d.damage or d in rejected or found.is_outdated(d))
    }
    for members in found.possible_lists:
        if is_quorum(lost := voters(members) - intact, members):
            return sorted(label(info) for info in members if info.id in lost)
    return []


def _missing_entries(found: Diagnosis, kept: Replica | None) -> Iterator[str]:
    seen = found.facts.last_seen
    if seen.incarnation not in (0, found.incarnation):
        yield "the data that is left is not from the cluster that served last"
    elif kept and kept.log and seen.committed > kept.log.last:
        yield "the cluster had come further than the data that is left"


def _later_entries(found: Diagnosis, kept: Replica | None) -> Iterator[str]:
    if kept is None or kept.log is None:
        return
    for each in found.directories:
        if each.reached > kept.log.last or not kept.log.holds(_log(each)):
            why = f", but it {each.damage}" if each.damage else ""
            yield f"{each.name} has entries that the others lack{why}"


# Reasons to change nothing.


def _split(found: Diagnosis) -> Refuse | None:
    """Refuse if added members could serve beside a cluster that goes on without them."""
    for members in found.possible_lists:
        added = [info for info in found.added(members) if not info.is_learner]
        left = [i for i in added if label(i) not in found.facts.gone or found.runs_elsewhere(i)]
        # After --force-new-cluster, a member keeps its id and needs nobody else.
        forced = {a.member_id for a in found.facts.answers if a.serves and not a.owner}
        if alone := [info for info in left if info.id in forced]:
            return Refuse(f"{_at(alone)} serves a cluster of its own. Stop it first")
        if is_quorum((info.id for info in left), members):
            gone = shlex.quote(",".join(sorted(map(label, added))))
            return Refuse(
                f"{_at(left)} can form a quorum, so going on without them could split the cluster."
                " Start them, and try again. If they have stopped and will never run again, add"
                f" --gone={gone} to `kvstore fault repair` or `kvstore local --repair`"
            )
    return None


def _failure(found: Diagnosis) -> Refuse | None:
    """Refuse if members fail for a reason that new directories would not remove."""
    answering = {answer.owner for answer in found.facts.answers}
    for member in (m for m in found.facts.members if m.name not in found.problems):
        directory = found.directory(member)
        is_replaceable = bool(found.serving and directory and directory.obstacle)
        if member.state in (State.FAILED, State.DAMAGED) and not is_replaceable:
            return Refuse(f"{member.name} ended before it served{member.log_tail}")
        is_slow = member.name not in answering or any(a.reaches_quorum for a in found.answers)
        if member.state is State.STALLED and is_slow and not found.serving:
            return Refuse(f"a quorum runs, but {member.name} is not ready{member.log_tail}")
    return None


def _obstacle(found: Diagnosis) -> Refuse | None:
    for each in found.directories:
        if each.obstacle and each.owner:
            return Refuse(
                f"{each.name} may have the newest data, but cannot be read: {each.obstacle}."
                " Correct that, or move it away to go on without it"
            )
    return None


def _findings(found: Diagnosis) -> tuple[str, ...]:
    return tuple(f"{name} {problem}" for name, problem in found.problems.items())


def _silent(found: Diagnosis) -> list[MemberInfo]:
    """Return the added voters that do not answer."""
    added = found.added(found.members)
    return [info for info in added if not info.is_learner and not found.runs_elsewhere(info)]


def _id(found: Diagnosis, member: LocalMember) -> int:
    directory, entry = found.directory(member), found.entry(member)
    return (directory.member_id if directory else 0) or (entry.id if entry else 0)


def _log(replica: Replica | None) -> Log:
    return replica.log if replica and replica.log else Log()


def _names(members: Iterable[LocalMember]) -> tuple[str, ...]:
    return tuple(sorted(member.name for member in members))


def _at(members: Iterable[MemberInfo]) -> str:
    return ", ".join(sorted(f"{label(info)} ({info.peer_urls[0]})" for info in members))
