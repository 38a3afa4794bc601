"""Decides the next step of a member without data that joins by itself (``--join``).

The step follows from the member list alone. So after a lost response, or a kill at any moment, the
member simply reads the list again.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.incarnation import DirectoryIncarnation


@dataclass(frozen=True, slots=True)
class Add:
    """Add this member as a learner."""


@dataclass(frozen=True, slots=True)
class Start:
    """Start under an id that was added to the cluster but has never been used."""

    member_id: int


@dataclass(frozen=True, slots=True)
class Replace:
    """Remove the old member with this name or URL. Its id cannot be reused: it may have voted."""

    old: MemberInfo


@dataclass(frozen=True, slots=True)
class Refuse:
    reason: str


def next_step(
    members: Iterable[MemberInfo],
    name: str,
    has_own_url: Callable[[MemberInfo], bool],
    incarnation: DirectoryIncarnation | None = None,
) -> Add | Start | Replace | Refuse:
    """Return the next step for the joining member `name`.

    Args:
        incarnation: set if an earlier attempt has already created the data directory.
    """
    members = list(members)
    for each in members:
        if incarnation is not None and each.dir_incarnation == incarnation:
            return Start(each.id)
    matches = [each for each in members if each.name == name or has_own_url(each)]
    if not matches:
        return Add()
    if len(matches) > 1:
        ids = " and ".join(f"{each.id:x}" for each in matches)
        return Refuse(f"the name and peer URLs of this member belong to several members, {ids}")
    [old] = matches
    return Replace(old) if old.name or old.client_urls else Start(old.id)
