"""Decides the next step of a member without data that joins by itself (``--join``).

The step follows from the member list alone. So after a lost response, or a kill at any moment, the
member simply reads the list again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from kvstore.server.members.cluster import MemberInfo
from kvstore.server.members.incarnation import DirectoryIncarnation


@dataclass(frozen=True, slots=True)
class Add:
    """Add this member as a learner."""


@dataclass(frozen=True, slots=True)
class Start:
    """Start as a member that was added and that has never served."""

    member_id: int


@dataclass(frozen=True, slots=True)
class Replace:
    """Remove the member that has run under this name or URL. An id must not outlive its votes."""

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
    """Return what the member with this name has to do.

    Args:
        incarnation: set if an earlier attempt has already created the data directory.
    """
    members = list(members)
    for each in members:
        if incarnation is not None and each.dir_incarnation == incarnation:
            return Start(each.id)
    same = [each for each in members if each.name == name or has_own_url(each)]
    if not same:
        return Add()
    if len(same) > 1:
        ids = " and ".join(f"{each.id:x}" for each in same)
        return Refuse(f"the name and peer URLs of this member belong to several members, {ids}")
    [old] = same
    return Replace(old) if old.name or old.client_urls else Start(old.id)
