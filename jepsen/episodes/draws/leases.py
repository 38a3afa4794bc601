"""Requests of the Lease service."""

import contextlib
from typing import Final

from jepsen.episodes.draws.base import Draws, RequestKind
from jepsen.episodes.outcomes import Unanswered, Violation
from jepsen.model.leases import LONG_TTL_S, MAX_TTL_S
from kvstore.pb.rpc_pb2 import CORRUPT

_IDS: Final = (1, 2, 255, -1, -2, 2**63 - 1, -(2**63))
_MAX_LEASES: Final = 4


def lease(draws: Draws) -> int:
    """Draw a lease's ID, mostly of one that exists."""
    return draws.known_or(draws.state.leases, _IDS)


def grant(draws: Draws) -> None:
    """Grant a lease, and often attach keys to it."""
    ttl_s = draws.pick([LONG_TTL_S] * 6 + [MAX_TTL_S, MAX_TTL_S + 1, 2**63 - 1])
    if len(draws.state.leases) >= _MAX_LEASES:
        _revoke(draws)
    granted = draws.send("Lease/LeaseGrant", {"ID": draws.pick((0, 0, *_IDS)), "TTL": ttl_s})
    while granted and draws.chance(0.6):
        draws.send("KV/Put", {"key": draws.key(), "lease": granted.ID})


def _attach(draws: Draws) -> None:
    draws.send("KV/Put", {"key": draws.key(), "lease": lease(draws)})


def _revoke(draws: Draws) -> None:
    draws.send("Lease/LeaseRevoke", {"ID": lease(draws)})


def _ask(draws: Draws) -> None:
    rpc, fields = draws.pick(
        [
            ("Lease/LeaseKeepAlive", {"ID": lease(draws)}),
            ("Lease/LeaseTimeToLive", {"ID": lease(draws), "keys": draws.chance(0.6)}),
            ("Lease/LeaseLeases", {}),
        ]
    )
    draws.send(rpc, fields, others=0.6)


def expire(draws: Draws) -> None:
    """Grant a lease that ends within seconds, and attach keys. A survey must come next."""
    if draws.state.has_alarm(CORRUPT):
        return  # no lease can end then (MNT-11)
    granted = draws.send("Lease/LeaseGrant", {"TTL": draws.pick((-1, 0, 1, 2))}, others=0)
    if granted is None:
        return
    keys = draws.random.sample(draws.keys, draws.pick((0, 1, 2)))
    puts = [{"request_put": {"key": key, "lease": granted.ID}} for key in keys]
    state = draws.state
    try:
        draws.send("KV/Txn", {"success": puts}, others=0)
    except Violation as violation:
        with contextlib.suppress(KeyError):
            if state.answered_at >= state.leases[granted.ID].renewed_at + granted.TTL:
                raise Unanswered("expiry", "a lease ended too soon", is_steady=False) from violation
        raise


KINDS: Final = (
    RequestKind("grant", grant, 4),
    RequestKind("attach", _attach, 2),
    RequestKind("revoke", _revoke, 1.5),
    RequestKind("expiry", expire, 0),
    RequestKind("lease-query", _ask, 5, is_change=False),
)
