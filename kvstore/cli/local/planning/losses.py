"""The reasons why a step may lose acknowledged writes.

A repair must warn of every possible loss, but should not warn without cause. It has two kinds of
reason. A *known* loss has evidence: the file ``served`` or some directory shows a later commit than
the data that is kept. A *possible* loss follows from counting. Every acknowledged write is on a
quorum, so none is lost unless the voters without an intact replica are a quorum themselves.

Example: a cluster of three stopped after committing index 40, and some directories are then lost.

    directories left          known loss   possible loss
    infra1 (40), infra2 (38)  no           no: infra3 alone cannot have committed anything
    infra1 (40)               no           yes: infra2 and infra3 may have committed 41
    infra2 (38)               yes          yes

The second row warns although ``served`` says 40, because that file is only a lower bound. During a
membership change, the count is made for each member list that may be in force.
"""

from collections.abc import Iterator, Sequence

from kvstore.cli.local.planning.diagnosis import (
    OTHER_CLUSTER,
    Diagnosis,
)
from kvstore.cli.local.planning.facts import (
    Directory,
    Replica,
    State,
    is_quorum,
    label,
    log_of,
    voters,
)


def rebuild_losses(found: Diagnosis, source: Replica | None) -> Iterator[str]:
    """Yield nothing only if `source` is shown to have every acknowledged write."""
    if source is None:
        yield "no directory has a readable database, so the cluster begins empty, without any key"
    else:
        yield from known_losses(found, source)
        if names := ", ".join(_unaccounted(found, [*found.directories, source])):
            yield f"no intact directory shows what {names} acknowledged last"
    if isinstance(source, Directory) and source.is_overwritten:
        yield f"{source.name} was overwritten while in use"
    for each in found.facts.directories:
        if each.owner and each not in found.directories:
            yield f"{each.name} {OTHER_CLUSTER}, which is left out"


def known_losses(found: Diagnosis, kept: Replica | None) -> Iterator[str]:
    """Yield the evidence that `kept` lacks committed entries."""
    seen = found.facts.last_seen
    if seen.incarnation not in (0, found.incarnation):
        yield "the data that is left is not from the cluster that served last"
    elif kept and kept.log and seen.committed > kept.log.last:
        yield "the cluster had come further than the data that is left"
    yield from later_entries(found, kept)


def later_entries(found: Diagnosis, kept: Replica | None) -> Iterator[str]:
    if kept is None or kept.log is None:
        return
    for each in found.directories:
        if each.reached > kept.log.last or not kept.log.holds(log_of(each)):
            why = f", but it {each.damage}" if each.damage else ""
            yield f"{each.name} has later entries{why}"


def decisive_copies(found: Diagnosis, quorum: Sequence[Replica]) -> tuple[str, ...]:
    """Return a reason for each directory that may be an old copy, if the quorum relies on them."""
    copies = [r for r in quorum if isinstance(r, Directory) and _may_be_old(found, r)]
    if not _unaccounted(found, quorum):
        return ()
    return tuple(f"{each.name} was replaced, and may be an old copy" for each in copies)


def may_go_back(found: Diagnosis) -> bool:
    """Return whether starting members in any order could bring up older or other data."""
    sound = [d for d in found.directories if not d.is_rescued and d.owner not in found.problems]
    if found.serving or not sound:
        return False
    # A member that is paused, for example, may have the entries that seem to be missing.
    known = {answer.owner for answer in found.facts.answers if answer.log}
    knows_all = all(member.name in known for member in found.facts.members if member.state.runs)
    has_gone_back = knows_all and any(known_losses(found, found.newest))
    return has_gone_back or any(_may_be_old(found, d) for d in sound)


def _may_be_old(found: Diagnosis, directory: Directory) -> bool:
    """After an orderly stop, `known_losses` finds old copies. A kill leaves the record behind."""
    return directory.is_overwritten or (directory.is_replaced and found.facts.last_seen.is_running)


def _unaccounted(found: Diagnosis, replicas: Sequence[Replica]) -> list[str]:
    """Return the voters without an intact replica, if they could have committed a write alone."""
    rejected = [found.directory(m) for m in found.facts.members if m.state is State.DAMAGED]

    def is_intact(replica: Replica) -> bool:
        if not isinstance(replica, Directory):
            return True
        is_whole = replica.has_log and not replica.damage and replica not in rejected
        return is_whole and not found.is_outdated(replica) and not _may_be_old(found, replica)

    intact = {replica.member_id for replica in replicas if is_intact(replica)}
    for members in found.possible_lists:
        if is_quorum(lost := voters(members) - intact, members):
            return sorted(label(info) for info in members if info.id in lost)
    return []
