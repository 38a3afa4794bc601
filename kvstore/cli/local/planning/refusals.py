"""The reasons for which `plan` changes nothing, each with advice."""

import shlex
from collections.abc import Iterable

from kvstore.cli.local.planning.diagnosis import (
    Diagnosis,
)
from kvstore.cli.local.planning.facts import (
    Directory,
    MemberList,
    State,
    is_quorum,
    label,
    voters,
)
from kvstore.cli.local.planning.losses import later_entries
from kvstore.cli.local.planning.steps import Refuse
from kvstore.server.membership.cluster import MemberInfo


def split(found: Diagnosis) -> Refuse | None:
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
                " Start or resume them, and try again. If they have ended for good, add"
                f" --gone={gone} to `kvstore fault repair` or `kvstore local --repair`"
            )
    return None


def failure(found: Diagnosis) -> Refuse | None:
    """Refuse if members fail for a reason that new directories would not remove."""
    answering = {answer.owner for answer in found.facts.answers}
    for member in (m for m in found.facts.members if m.name not in found.problems):
        directory = found.directory(member)
        is_replaceable = bool(found.serving and directory and directory.obstacle)
        if member.state in (State.FAILED, State.DAMAGED) and not is_replaceable:
            return Refuse(f"{member.name} ended before it served{member.cause}")
        is_slow = member.name not in answering or any(a.reaches_quorum for a in found.answers)
        if member.state is State.STALLED and is_slow and not found.serving:
            return Refuse(f"a quorum runs, but {member.name} is not ready{member.cause}")
    return None


def no_plain_start(found: Diagnosis) -> Refuse:
    reasons = [*found.findings, *later_entries(found, found.newest)]
    reasons += [f"{label(info)} does not answer" for info in found.silent_voters()]
    reasons = reasons or ["its members lack the newest data, or refuse each other"]
    what = "no local member serves" if found.serving else "the cluster has no quorum"
    sentences = [f"{what}, because {reasons[0]}", *reasons[1:]]
    if isinstance(found.newest, Directory) and found.newest.is_rescued:
        sentences.append("The newest data is in *.rescued-*. To go on without it, move that away")
    damaged = Refuse(".\n".join(sentences), needs_repair=True)
    return failure(found) or (None if found.serving else split(found)) or damaged


def obstacle(found: Diagnosis) -> Refuse | None:
    for each in found.directories:
        if each.obstacle and each.owner:
            return Refuse(
                f"{each.name} may have the newest data, but cannot be read: {each.obstacle}."
                " Correct that, or move it away to go on without it"
            )
    return None


def cannot_join(found: Diagnosis, old: MemberList, rest: MemberList) -> Refuse | None:
    if running := [info for info in old if found.runs_elsewhere(info)]:
        return Refuse(f"{_at(running)} is running outside of kvstore local. Stop it first")
    reachable = {i for answer in found.serving for i in (answer.member_id, *answer.connected)}
    count = len(voters(rest))
    if count > 1 and 2 * len(voters(rest) & reachable) <= count + 1:  # see `rules.check_add`
        down = [info for info in rest if info.id in voters(rest) - reachable]
        return Refuse(
            f"the cluster takes no further member without {_at(down)}. Start what is down, or run"
            f" `kvstore member remove {down[0].id:x}` while the cluster runs without --repair"
        )
    return None


def unreadable_member(name: str) -> str:
    """Return the advice for an added member that has the newest data, but cannot hand it out."""
    return (
        f"{name} has the newest data, which cannot be read while it runs. Stop it, copy its data"
        f" directory next to infra1.log as {shlex.quote(f'{name}.etcd')}, and repair again"
    )


def _at(members: Iterable[MemberInfo]) -> str:
    return ", ".join(sorted(f"{label(info)} ({info.peer_urls[0]})" for info in members))
