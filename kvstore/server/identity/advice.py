"""The messages for members that are kept apart or must wait: the cause, then the remedy.

A remedy must work in the state that prints it, and destroy nothing. So it moves a directory aside,
and it names a step that needs a quorum only where one is known to exist, or as a condition.
`jepsen.sim.mistakes.advice` follows these texts.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from kvstore.server.identity.values import Conflict, Identity
from kvstore.server.members.cluster import MemberInfo

_REPLACE_PEER: Final = (
    "move its data directory and any --wal-dir aside, and start it with --join and --join-replace"
)
_THIS_DIRECTORY: Final = "this member's data directory and any --wal-dir"
_NEWEST: Final = "the one with the newest data"

OTHER_PROCESS: Final = (
    "another process with its id is connected. If that has not just ended, the member runs twice:"
    " stop the copy"
)
EARLIER_RELEASE: Final = (
    "it runs an earlier release, which cannot take part in a history that this release has begun."
    " If it belongs to this cluster, upgrade it"
)
UPDATE_FIRST: Final = (
    "If members have moved, first run the `kvstore member update` commands in their logs"
)
_BRANCHES: Final = (
    "they have committed different entries, because data directories were put back to earlier"
    " copies, or cloned"
)


def _replace(directories: str) -> str:
    return f"move {directories} aside, and start this member with --join and --join-replace"


def _force(which: str = _NEWEST) -> str:
    return (
        f"stop all members, copy their data directories, and start {which} once with"
        " --force-new-cluster. Then move the directories of the others aside, and start them with"
        " --join"
    )


def if_lost(directories: str, others_serve: bool | None) -> str:
    """Return the remedy for a member whose own data is gone.

    Args:
        others_serve: whether the other members have a quorum without it; None if that is unknown.
    """
    if others_serve:
        return f"If the member's data is lost, {_replace(directories)}"
    if others_serve is None:
        return (
            f"If the member's data is lost and the other members serve, {_replace(directories)}."
            f" If they cannot regain a quorum, {_force()}. Without other members, restore a"
            " snapshot into a new directory"
        )
    return (
        "The other members have no quorum at present. If the member's data is lost, start those"
        f" that are down, and then this one again. If they stay without a quorum, {_force()}"
    )


# Why another member is refused. `serves` says whether this side has a quorum without that member,
# and `they_serve` whether that side has one without this member.


def other_directory(*, serves: bool) -> str:
    text = (
        "its id belongs to another data directory, so this one is empty, a copy or an older state."
        " Check that its disk is mounted"
    )
    return f"{text}. If its data is lost, {_REPLACE_PEER}" if serves else text


def other_branch(urls: Sequence[str], *, serves: bool, they_serve: bool) -> str:
    text = f"it runs at {','.join(urls)}. It and this member are on different branches: {_BRANCHES}"
    if serves and they_serve:
        return (
            f"{text}. Both sides serve, and each may have writes that the other lacks. Choose the"
            " side to keep, and export the keys that you need from the other. For each member of"
            f" that other side, {_REPLACE_PEER}"
        )
    # A member without a quorum logs its own remedy (`identity.waiting`).
    return (
        f"{text}. This side serves. To take that member back, {_REPLACE_PEER}" if serves else text
    )


def restored_again(*, they_serve: bool) -> str:
    text = (
        "it continues a history in which the id of this restored member belongs to another"
        " directory. To go back to the snapshot, stop all members, move their data directories"
        " aside, and restore each"
    )
    return f"{text}. To keep that history, {_replace(_THIS_DIRECTORY)}" if they_serve else text


def of_conflict(
    conflict: Conflict, own: Identity, other: Identity, *, serves: bool, they_serve: bool
) -> str:
    if conflict is Conflict.SNAPSHOT:
        text = f"it {_beginning(other)}, and this member {_beginning(own)}"
        restore = (
            "stop all members, move their data directories aside, and restore each from the same"
            " snapshot"
        )
        if they_serve and not serves:  # a restore would discard what they have acknowledged
            keep = _replace(_THIS_DIRECTORY)
            return f"{text}. That side serves. To keep its data, {keep}. To discard it, {restore}"
        text += f". To go back to a snapshot, {restore}"
    else:
        text = (
            f"its data is of {_history(other)}, and this member's of {_history(own)}. One of the"
            " two was founded again on an empty disk, restored or forced to be a new cluster. Stop"
            " the wrong one and check that its disk is mounted"
        )
    if serves:
        text += f". To keep this member's data instead, stop the other, {_REPLACE_PEER}"
    if they_serve:
        text += f". To keep the other's data instead, {_replace(_THIS_DIRECTORY)}"
    return text


def _beginning(identity: Identity) -> str:
    history = identity.history
    if history is not None:
        return f"continues {_history(identity)}, which began with other data"
    return f"has the restored data {identity.seed}" if identity.seed else "is empty"


def _history(identity: Identity) -> str:
    known = identity.history is not None and identity.history.id
    return f"history {known:016x}" if known else "a history from an earlier release"


# Why this member exits. `directories` is `Config.directories`; for `others_serve`, see `if_lost`.


def bootstrapped(member_id: int, directories: str, others_serve: bool | None) -> str:
    """Return why an empty directory cannot have an id. It begins with etcd's words."""
    return (
        f"member {member_id:x} has already been bootstrapped with another data directory than"
        f" {directories}. Check that the disk is mounted, and that this command does not run on"
        f" another host too. {if_lost(directories, others_serve)}"
    )


def in_other_cluster(member_id: int, cluster_id: int, directories: str) -> str:
    """Return why an empty directory does not run as a cluster of one."""
    return (
        f"another cluster ({cluster_id:x}) expects its member {member_id:x} at this peer URL, but"
        f" {directories} holds no data. If that cluster is obsolete, stop its members and start"
        f" this one again. Otherwise, check that the disk is mounted. {if_lost(directories, None)}"
    )


def superseded(member_id: int, directories: str, others_serve: bool | None) -> str:
    return (
        f"member {member_id:x} has run from another copy or a later state of {directories}, so this"
        " one may lack writes that it has acknowledged, and another member has newer data. Use the"
        f" later directory. {if_lost(directories, others_serve)}"
    )


def runs_twice(member_id: int, directories: str) -> str:
    return (
        f"member {member_id:x} is running elsewhere, and {directories} is a copy of its data. For"
        " another member, move the copy aside, and start with another --name and --join while the"
        " cluster serves"
    )


def removed(member_id: int, directories: str) -> str:
    return (
        f"the member has been permanently removed from the cluster ({member_id:x}). To add it"
        f" again, move {directories} aside, and start it with --join while the cluster serves"
    )


# What this member waits for.

OTHERS_SERVE: Final = (
    "other members have a quorum without this one. If no refusal has been logged, check the network"
    " between this member and their leader"
)


def left_behind(directories: str, urls: Iterable[str]) -> str:
    """Args: urls: where the members of the other branch run."""
    return (
        f"this member is on another branch than the members that serve at {', '.join(urls)}:"
        f" {_BRANCHES}. It serves no client. To go on with their data, {_replace(directories)}."
        " Writes that only this branch has then stay in the directory that you moved. If they run"
        " on the wrong directories or are clones, export the keys that they have written since,"
        " stop them, and start the right ones"
    )


def no_quorum(term: int, index: int, *, branches: bool) -> str:
    """Args: term, index: of the last entry in this member's log."""
    text = (
        f"this member is in no quorum. Its log ends at term {term}, index {index}. Start the"
        " members that are down, and check the network. If they are lost for good or refuse to"
        " start,"
    )
    if branches:
        return (
            f"{text} {_force('one whose data you want to keep')}. Some members are on another"
            " branch, so each side has writes that the other lacks. Those from after a rollback are"
            " on the members that were put back"
        )
    return f"{text} {_force()}. The newest data has the highest term and then the highest index"


def not_admitted(own: Identity, *, cluster_exists: bool, others_serve: bool) -> str:
    """Return what a directory without a history waits for."""
    if own.seed is None or cluster_exists:
        text = (
            "waiting for the cluster to give this member's id to this data directory. That needs a"
            " quorum without this member, because the others may have writes that it lacks"
        )
        if others_serve:
            return text
        return (
            f"{text}. Start the members that are down, and check the network. If they are lost for"
            f" good, {_force()}"
        )
    if own.pledge is not None:
        return (
            f"waiting for member {own.pledge[0]:x} to found the cluster. If it is gone for good,"
            " move this data directory aside, restore it again if it was restored, and restart"
        )
    return "waiting for a majority of --initial-cluster, to found the cluster"


_MAY_BE_A_COPY: Final = "this data directory last ran under other peer URLs, so it may be a copy"


def moved(update: str) -> str:
    """Args: update: from `update_steps`."""
    return (
        f"{_MAY_BE_A_COPY}. The other members serve, and accept it once their leader reaches it and"
        f" the original is not running. If it has moved, {update}"
    )


def moved_without_quorum(listed: Sequence[str]) -> str:
    """Args: listed: this member's peer URLs in its member list."""
    return (
        f"{_MAY_BE_A_COPY}, and no quorum has accepted it. Start the members that are down. If"
        " others have moved too, restart them all with their new URLs in --initial-cluster. If that"
        " does not help, and this is the member's latest directory and no copy of it runs, restart"
        f" it with --initial-advertise-peer-urls={','.join(listed)} and its present"
        " --listen-peer-urls. Once the cluster serves, `kvstore status` says how to correct the URL"
    )


def others_have_moved(members: Iterable[int]) -> str:
    ids = ", ".join(f"{member:x}" for member in sorted(members))
    return (
        f"this member is in no quorum. These members run under other peer URLs, and may be copies:"
        f" {ids}. Start the members that are down, or follow the logs of those that have moved"
    )


def listed_elsewhere(listed: Sequence[str], update: str) -> str:
    """Return the warning of a member that serves under other URLs than the member list has."""
    return (
        f"the cluster knows this member at {','.join(listed)}, whatever"
        f" --initial-advertise-peer-urls says. If the flag is right, {update}"
    )


def update_steps(member_id: int, urls: Sequence[str], members: Iterable[MemberInfo]) -> str:
    """Return how a member's new URLs get into the member list. That needs a quorum."""
    text = f"run `kvstore member update {member_id:x} --peer-urls={','.join(urls)}`"
    for info in members:
        if info.id != member_id and not set(urls).isdisjoint(info.peer_urls):
            # Any URL that no member has will do, and this kind needs no name lookup.
            text += (
                f". If that fails because {info.name or 'another member'} is still listed there,"
                f" first run `kvstore member update {info.id:x} --peer-urls=unix://{info.id:x}:1`"
            )
    return text
