"""Requests of the Lock and Election services that need not wait. Workloads test the waiting."""

from typing import Final

from jepsen.episodes.draws import leases
from jepsen.episodes.draws.base import Draws, Fields, RequestKind
from jepsen.model.queues import ELECTION, LOCK
from kvstore.pb.kv_pb2 import KeyValue

_LOCK_NAME: Final = b"b/lock"
_ELECTION_NAME: Final = b"c/election"


def _holder(draws: Draws, name: bytes) -> KeyValue | None:
    live = draws.state.store.live
    return next((kv for key, kv in live.items() if key.startswith(name + b"/")), None)


def _lock(draws: Draws) -> None:
    holder = _holder(draws, _LOCK_NAME)
    if draws.chance(0.5 if holder else 0.1):
        draws.send(LOCK + "Unlock", {"key": holder.key if holder else draws.pick((b"", b"b/none"))})
    else:
        lease = holder.lease if holder else leases.lease(draws)
        draws.send(LOCK + "Lock", {"name": _LOCK_NAME, "lease": lease})


def _election(draws: Draws) -> None:
    holder = _holder(draws, _ELECTION_NAME)
    value = draws.pick((b"", b"one", b"two"))
    if draws.chance(0.15 if holder else 0.7):
        lease = holder.lease if holder else leases.lease(draws)
        campaign = {"name": _ELECTION_NAME, "lease": lease, "value": value}
        draws.send(ELECTION + "Campaign", campaign, others=0)
        return
    claim = holder or KeyValue(key=_ELECTION_NAME + b"/1", create_revision=1, lease=1)
    revision = claim.create_revision
    if draws.chance(0.2):
        revision += 1
    leader = {"name": _ELECTION_NAME, "key": claim.key, "rev": revision, "lease": claim.lease}
    seat: Fields = {"leader": leader} if draws.chance(0.8) else {}
    choices: list[tuple[str, Fields]] = [
        ("Proclaim", seat | {"value": value}),
        ("Resign", seat),
        ("Leader", {"name": _ELECTION_NAME}),
    ]
    name, fields = draws.pick(choices)
    draws.send(ELECTION + name, fields)
    if _holder(draws, _ELECTION_NAME) and draws.chance(0.5):
        # etcd would end the stream without an error for a stale token, so replace that first.
        draws.send(ELECTION + "Leader", {"name": _ELECTION_NAME}, others=0)
        draws.send(ELECTION + "Observe", {"name": _ELECTION_NAME}, others=0)


KINDS: Final = (RequestKind("lock", _lock, 1.5), RequestKind("election", _election, 3))
