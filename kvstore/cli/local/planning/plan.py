"""Decides the next step of a start or a repair from the facts alone.

The mildest step that can work wins: start members, replace members, and last rebuild the cluster.
The caller looks again after each step, so a run that was killed needs no memory of its progress.
A member is *sound* if `Diagnosis` finds no problem with it. The first row that applies decides:

    a quorum   case                                           repair    plain start
    serves     a sound member has not had its chance yet      Start     Start
    serves     all local members serve                        Done      Done
    serves     a member failed although its data is sound,    Refuse    Done
                 or the cluster cannot take a new member
    serves     otherwise                                      Replace   Done
    none       no member has any data                         Rebuild   Start
    none       sound members form a quorum that has every     Start     Start
                 entry known to be committed
    none       they would, with added voters that are down    as below  Start, and wait for those
    none       a member failed although its data is sound,    Refuse    Refuse
                 or a directory cannot be read
    none       otherwise                                      Rebuild   Refuse

Two rules override the table. No step goes on without added members that could form a quorum of
their own (`refusals.split`). And a plain start refuses if no local member is left to serve, or if
a directory that it cannot use has later entries than those that it can. A plan with `losses` needs
the user's consent, which only a repair asks for.

Example: infra1 has entries up to 40 and infra2 up to 38, and infra3 has another cluster's
directory. All are stopped. A repair takes three plans:

1. No quorum serves, but infra1 and infra2 are sound and hold every commit: Start both.
2. A quorum serves, and infra3 is not sound: Replace it.
3. All serve: Done.

The order of starts matters. Suppose that infra2 and infra3 are both copies from index 30. Together
they could elect a leader, which would overwrite the entries 31 to 40 on infra1. So `_safe_to_start`
starts only infra1 and infra2, where infra1 must win. infra3 follows once they serve.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from kvstore.cli.local.planning import refusals
from kvstore.cli.local.planning.diagnosis import (
    FORKED,
    OTHER_CLUSTER,
    REMOVED,
    Diagnosis,
    newest_of,
)
from kvstore.cli.local.planning.facts import (
    Answer,
    Facts,
    LastSeen,
    LocalMember,
    Replica,
    State,
    is_quorum,
    label,
    log_of,
    voters,
)
from kvstore.cli.local.planning.losses import (
    decisive_copies,
    known_losses,
    later_entries,
    rebuild_losses,
)
from kvstore.cli.local.planning.steps import Done, Plan, Rebuild, Refuse, Replace, Start

_ALARM_ADVICE: Final = {
    "CORRUPT": "A CORRUPT alarm refuses all writes. If `kvstore status` names a present member,"
    " move its directory away and repair again. Then run `kvstore alarm disarm`",
    "NOSPACE": "A NOSPACE alarm refuses all puts. `kvstore status` says how to end it",
}


def plan_repair(facts: Facts) -> Plan:
    """Return the next step towards a cluster in which all local members serve."""
    found = Diagnosis(facts)
    plan = _with_quorum(found) if found.serving else _without_quorum(found)
    alarms = found.serving[0].alarms if isinstance(plan.step, Done) else ()
    advice = (text for alarm, text in _ALARM_ADVICE.items() if alarm in alarms)
    return replace(plan, findings=(*found.findings, *advice))


def plan_start(facts: Facts) -> Plan:
    """Return the next step of a plain start, which leaves damaged members down."""
    # A copy that was put back in place is as good as any other, if its log fits its database.
    unmarked = (
        replace(d, damage="") if d.is_overwritten and d.has_log else d for d in facts.directories
    )
    found = Diagnosis(replace(facts, directories=tuple(unmarked)))
    seen = facts.last_seen
    if found.is_new or found.incarnation == seen.incarnation:
        plan = _plain_step(found)
    else:  # the user has replaced all data, and so has left the added members behind
        plan = _plain_step(Diagnosis(replace(found.facts, last_seen=LastSeen())))
        plan = replace(plan, dropped=found.unlisted())
    if seen.incarnation and not any(member.state.runs for member in facts.members):
        if found.is_new:
            return replace(plan, losses=("no member has any data left",))
        # Freshly restored directories have no incarnation yet. Whoever restores has chosen them.
        if found.incarnation not in (0, seen.incarnation):
            return replace(plan, losses=tuple(known_losses(found, None)))
    return plan


def _plain_step(found: Diagnosis) -> Plan:
    members = found.facts.members
    if found.serving:
        if pending := _pending(found):
            return Plan(Start(_names(pending), found.members))
        if any(map(found.serves, members)):
            return Plan(Done())
    elif found.is_new and all(member.state is State.STOPPED for member in members):
        return Plan(refusals.split(found) or Start(_names(members), ()))
    elif not any(later_entries(found, found.newest)):
        plan = _start_quorum(found) or _start_quorum(found, awaits_added=True)
        return plan or Plan(refusals.no_plain_start(found))
    return Plan(refusals.no_plain_start(found))


# A quorum serves.


def _with_quorum(found: Diagnosis) -> Plan:
    # A learner that has never started is left from a join, and only a join promotes it.
    pending = [m for m in _pending(found) if found.directory(m) or not _is_learner(found, m)]
    if pending:
        return Plan(Start(_names(pending), found.members))
    broken = [member for member in found.facts.members if not found.serves(member)]
    if not broken:
        return Plan(Done())
    old = tuple(entry for member in broken if (entry := found.entry(member)))
    rest = tuple(info for info in found.members if info not in old)
    if refusal := refusals.failure(found) or refusals.cannot_join(found, old, rest):
        return Plan(refusal)
    losses = list(known_losses(found, found.newest))
    apart = (m for m in broken if found.problems.get(m.name) in (FORKED, OTHER_CLUSTER))
    losses += [f"{m.name} has entries that the others lack" for m in apart if m.state.runs]
    # A learner cannot cost the quorum if its start fails, but by default there is room for one.
    as_learners = not any(info.is_learner for info in rest)
    step = Replace(_names(broken), old, tuple(found.serving), as_learners)
    return Plan(step, losses=tuple(losses))


def _pending(found: Diagnosis) -> list[LocalMember]:
    """Return the members that do not serve, but have yet to get their chance."""
    untried = (m for m in found.facts.members if m.state in (State.STOPPED, State.RUNNING))
    sound = [m for m in untried if m.name not in found.problems and not found.serves(m)]
    return list(_safe_to_start(found, sound, (), found.serving[0]))


def _is_learner(found: Diagnosis, member: LocalMember) -> bool:
    entry = found.entry(member)
    return entry is not None and entry.is_learner and not member.state.runs


# No quorum serves.


def _without_quorum(found: Diagnosis) -> Plan:
    start = _start_quorum(found)
    if start is None:
        return _rebuild(found)
    if isinstance(start.step, Start) and start.losses and any(known_losses(found, found.newest)):
        # Old copies would use the lost writes' revisions again, but a rebuild skips those.
        rebuild = _rebuild(found)
        if isinstance(rebuild.step, Rebuild) and rebuild.dropped == start.dropped:
            return rebuild
    return start


def _start_quorum(found: Diagnosis, *, awaits_added: bool = False) -> Plan | None:
    """Plan the start of a quorum that has the newest data; None if there is no such quorum."""
    able = [m for m in found.facts.members if m.state is State.STOPPED or m.state.runs]
    sound = [member for member in able if member.name not in found.problems]
    if not sound or any(member.state is State.STALLED for member in sound):
        return None
    directories = list(filter(None, map(found.directory, sound)))
    if found.newest is None:
        unread = tuple(d.owner for d in directories if d.obstacle)
        return Plan(Start(unread, ())) if unread else None  # a member can convert etcd's data
    added = [answer for answer in found.answers if not answer.owner]
    first = newest_of([replica for replica in (*directories, *added) if replica.may_vote])
    if first is None or not _has_all_committed(found, first):
        return None
    doubts = decisive_copies(found, [*directories, *added])
    if doubts and log_of(first).rank < log_of(found.newest).rank:
        return None  # the entries that they lack may be committed
    # The others need a removed member's vote until they know that the removal is committed.
    retiring = [m for m in able if found.problems.get(m.name) == REMOVED]
    sound += [m for m in retiring if found.member_id(m) in voters(first.committed_members)]
    chosen = list(_safe_to_start(found, sound, added, first))
    awaited = found.silent_voters() if awaits_added else []
    present = {*map(found.member_id, chosen), *(answer.member_id for answer in added)}
    present |= {info.id for info in awaited}
    if not chosen or not any(is_quorum(present, members) for members in first.lists):
        return None
    # Members that know of an added majority cannot leave it behind.
    knows_added_majority = any(map(found.has_added_majority, first.lists))
    if not knows_added_majority and (refusal := refusals.split(found)):
        return Plan(refusal)
    step = Start(_names(chosen), found.members, tuple(map(label, awaited)))
    # Old copies do not list the members that were added after them.
    losses = (*known_losses(found, first), *doubts)
    return Plan(step, losses=losses, dropped=found.unlisted() if losses else ())


def _has_all_committed(found: Diagnosis, replica: Replica) -> bool:
    """Return whether a replica has each entry of the newest data that anyone knows as committed."""
    newest = log_of(found.newest)
    logs = map(log_of, (*found.directories, *found.answers))
    return all(log_of(replica).holds(log) for log in logs if newest.holds(log))


def _safe_to_start(
    found: Diagnosis, sound: Sequence[LocalMember], added: Sequence[Answer], first: Replica
) -> Iterator[LocalMember]:
    """Yield as many members as can run while none that is behind `first` can win an election.

    If they are old copies, the winner could overwrite acknowledged entries that only `first` has.
    """
    newest = log_of(first).rank
    ranks = {m: log_of(found.directory(m)).rank for m in sound}
    behind: list[Replica] = [answer for answer in added if log_of(answer).rank < newest]
    for member in sorted(sound, key=lambda each: (each.state.runs, ranks[each]), reverse=True):
        replica = found.directory(member) or Replica(name="", member_id=found.member_id(member))
        if ranks[member] >= newest:
            yield member
        elif member.state.runs or not _can_elect([*behind, replica]):
            behind.append(replica)
            yield member


def _can_elect(replicas: Sequence[Replica]) -> bool:
    for candidate in replicas:
        votes = [r.member_id for r in replicas if log_of(r).rank <= log_of(candidate).rank]
        if candidate.may_vote and is_quorum(votes, candidate.latest_members):
            return True
    return False


def _rebuild(found: Diagnosis) -> Plan:
    if refusal := refusals.failure(found) or refusals.split(found) or refusals.obstacle(found):
        return Plan(refusal)
    source = newest_of(found.directories)
    running = newest_of([answer for answer in found.answers if not answer.owner])
    if running and _may_have_more_writes(running, source) and any(rebuild_losses(found, source)):
        if log_of(running).last > log_of(running).committed:  # a snapshot would lack that end
            return Plan(Refuse(refusals.unreadable_member(running.name)))
        source = running
    added = {info.id: info for each in found.possible_lists for info in found.added(each)}
    down = {info.name for info in added.values() if info.started and not found.runs_elsewhere(info)}
    step = Rebuild(source, tuple(sorted(down - found.facts.gone)))
    dropped = sorted(info.name or f"{info.id:x} ({info.peer_urls[0]})" for info in added.values())
    return Plan(step, (), tuple(rebuild_losses(found, source)), tuple(dropped))


def _may_have_more_writes(running: Replica, directory: Replica | None) -> bool:
    theirs = log_of(running)
    ours = log_of(directory)
    # A leader's first entry is empty, as when the local members have handed over at their stop.
    has_only_taken_over = theirs.term > ours.term and theirs.last == ours.committed + 1
    return theirs.rank > ours.rank and not has_only_taken_over


def _names(members: Iterable[LocalMember]) -> tuple[str, ...]:
    return tuple(sorted(member.name for member in members))
