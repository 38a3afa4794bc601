"""Finds the claims (`identity.values`) in log entries that may not be applied yet."""

from __future__ import annotations

from collections.abc import Iterable

from kvstore.server.members.changes import decode_claim
from kvstore.server.members.claim import Claim
from kvstore.server.node.request import HEADER_SIZE, Kind
from raft import CONF_CHANGE, Entry

_KIND = bytes([Kind.CLAIM])


def claims_in(entries: Iterable[Entry], member_id: int) -> list[tuple[Claim, bool]]:
    """Return the claims to an id in log order, each with whether its directory was new."""
    found = []
    for _, kind, data in entries:
        if kind != CONF_CHANGE and data[:1] == _KIND:
            try:
                claimed, claim, new = decode_claim(data[HEADER_SIZE:])
            except (ValueError, KeyError, TypeError, RecursionError):
                continue  # no member applies it
            if claimed == member_id:
                found.append((claim, new))
    return found
