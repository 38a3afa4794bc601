"""Finds the directory incarnations in log entries that may not be applied yet."""

from collections.abc import Iterable

from kvstore.server.membership.changes import decode_dir_incarnation
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.node.request import HEADER_SIZE, Kind
from raft import CONF_CHANGE, Entry

_KIND = bytes([Kind.DIR_INCARNATION])


def dir_incarnations_in(
    entries: Iterable[Entry], member_id: int
) -> list[tuple[DirectoryIncarnation, bool]]:
    """Return an id's incarnations in log order, each with whether its directory was new."""
    incarnations = []
    for _, kind, data in entries:
        if kind != CONF_CHANGE and data[:1] == _KIND:
            try:
                entry_member_id, incarnation, new = decode_dir_incarnation(data[HEADER_SIZE:])
            except ValueError, KeyError, TypeError, RecursionError:
                continue  # applying skips an unreadable entry too
            if entry_member_id == member_id:
                incarnations.append((incarnation, new))
    return incarnations
