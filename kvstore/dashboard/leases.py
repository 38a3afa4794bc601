"""Leases, and the locks and elections that they hold or wait for.

A lock is the queue of all keys under ``NAME/``, and the oldest holds it. etcd has no list of locks,
so they are found through the leases, by their keys ``NAME/LEASE``. Services register under such
keys too, and nothing in the store tells the two apart.
"""

import asyncio
import hashlib
import re
from time import monotonic
from typing import Final

from kvstore.client import PermissionDenied
from kvstore.dashboard.arguments import Arguments, Json, Refused, preview, text
from kvstore.dashboard.monitor.commands import on_key
from kvstore.dashboard.store import Store
from kvstore.pb import rpc_pb2

PAGE: Final = 50
SEARCHED_LEASES: Final = 200
"""Most leases that are all searched for locks, at one call each. Of more, only the page is."""
MAX_LOCKS: Final = 50
KEYS_SHOWN: Final = 5
QUEUE_SHOWN: Final = 20
MANY_KEYS: Final = 1000
MANY_KEYS_S: Final = 30.0
"""How long the keys of a lease with over `MANY_KEYS` are cached. etcd cannot page them."""


class Leases:
    def __init__(self, store: Store) -> None:
        self._store = store
        self._large: dict[int, tuple[float, list[bytes]]] = {}
        """For the id of a lease with many keys, when they were read, and the sorted keys."""
        self._restores = 0
        self._fetching = asyncio.Semaphore(4)

    async def page(self, arguments: Arguments) -> Json:
        """List the leases whose id contains a text, from an offset, and the locks.

        Of the lease `opened`, list the number of keys that `keys` gives.
        """
        ids = await self._find(text(arguments.data("text")).strip().lower())
        offset = min(arguments.number("offset"), max(len(ids) - 1, 0) // PAGE * PAGE)
        shown = ids[offset : offset + PAGE]
        if self._restores != self._store.monitor.restores:
            self._restores = self._store.monitor.restores
            self._large.clear()
        now = monotonic()
        self._large = {i: kept for i, kept in self._large.items() if now < kept[0] + MANY_KEYS_S}
        stale = not self._store.has_quorum()
        leases: list[Json] = []
        searched: dict[int, Json] = {}
        if stale:  # only the leader knows the time that is left
            leases = [{"id": f"{id_:x}", "ttl": None} for id_ in shown]
        else:
            wanted = ids if len(ids) <= SEARCHED_LEASES else shown
            searched = dict(
                zip(wanted, await asyncio.gather(*map(self._lease, wanted)), strict=True)
            )
            leases = [searched[id_] for id_ in shown if searched[id_]]
        names = sorted({name for lease in searched.values() for name in lease.pop("locks", ())})
        locks = await asyncio.gather(*map(self._lock, names[:MAX_LOCKS]))
        denied = sum(lease.get("count", 0) is None for lease in searched.values())
        for lease in leases:
            is_opened = lease["id"] == text(arguments.data("opened"))
            most = arguments.number("keys") if is_opened else KEYS_SHOWN
            lease["keys"] = [text(key) for key in lease.get("keys", [])[:most]]
        return {
            "leases": leases,
            "locks": [lock for lock in locks if lock.get("queue")],
            "unlisted_locks": len(names) - sum(map(bool, locks)),
            "unsearched": len(ids) - len(searched) + denied,
            "total": len(ids),
            "offset": offset,
            "page": PAGE,
            "stale": stale,
            "command": "kvstore lease list",
        }

    async def count(self, arguments: Arguments) -> Json:
        """Count the keys that `revoke` would delete. `digest` identifies them, if there are any."""
        id_ = _id_of(arguments)
        self._large.pop(id_, None)
        lease = await self._lease(id_)
        keys = lease.get("keys")
        digest = hashlib.sha256(repr(keys).encode()).hexdigest() if keys else ""
        return {"count": lease.get("count", 0), "digest": digest}

    async def revoke(self, arguments: Arguments) -> Json:
        """Revoke a lease, unless it has other keys than those of `digest`.

        A transaction cannot revoke, so a key that is attached between the two calls goes unnoticed.
        """
        id_ = _id_of(arguments)
        now = await self.count(arguments)
        if now["count"] != 0 and now["digest"] != text(arguments.data("digest")):
            message = "The lease's keys have changed after the count, so nothing was revoked."
            raise Refused(409, message, **now)
        await self._store.call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=id_))
        return {"command": _lease_command("revoke", f"{id_:x}")}

    async def _find(self, wanted: str) -> list[int]:
        """Return the ids that contain `wanted`. Without list permission, it must be a full id."""
        try:
            response = await self._store.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())
        except PermissionDenied:
            if _is_id(wanted) and await self._lease(int(wanted, 16)):
                return [int(wanted, 16)]
            message = "This user may not list all leases. Enter the whole id of one that exists."
            raise Refused(403, message) from None
        return sorted(lease.ID for lease in response.leases if wanted in f"{lease.ID:016x}")

    async def _lease(self, id_: int) -> Json:
        """Return a lease, or nothing if it has ended meanwhile."""
        read_at, keys = self._large.get(id_, (None, []))
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=id_, keys=read_at is None)
        denied = False
        async with self._fetching:
            try:
                response = await self._store.call("Lease/LeaseTimeToLive", request)
            except PermissionDenied:  # the user may not read one of the lease's keys
                request.keys = False
                denied = True
                response = await self._store.call("Lease/LeaseTimeToLive", request)
        if not response.grantedTTL:
            return {}
        if read_at is None:
            keys = sorted(response.keys)
            if len(keys) > MANY_KEYS:
                self._large[id_] = (monotonic(), keys)
        suffix = b"/%x" % id_
        return {
            "count": None if denied else len(keys),
            "keys": keys,
            "keys_age_s": None if read_at is None else monotonic() - read_at,
            "locks": [key.removesuffix(suffix) for key in keys if key.endswith(suffix)],
            "id": f"{id_:x}",
            "ttl": max(response.TTL, 0),
            "granted": response.grantedTTL,
            "revoke_command": _lease_command("revoke", f"{id_:x}"),
        }

    async def _lock(self, name: bytes) -> Json:
        """Return the keys under a name, oldest first, or nothing if the user may not read them."""
        prefix = name + b"/"
        order: Json = {"sort_target": "CREATE", "sort_order": "ASCEND", "limit": QUEUE_SHOWN}
        try:
            response = await self._store.get(prefix, prefix=True, **order)
        except PermissionDenied:
            return {}
        queue = [
            {
                "key": text(kv.key),
                "lease": f"{kv.lease:x}" if kv.lease else None,
                "value": preview(kv.value),
                "revision": kv.create_revision,
            }
            for kv in response.kvs
        ]
        return {
            "name": text(name),
            "queue": queue,
            "more": response.count - len(response.kvs),
            "command": on_key("get", text(prefix), "--prefix", "--sort-by=CREATE"),
        }


def _id_of(arguments: Arguments) -> int:
    if not _is_id(word := text(arguments.data("id"))):
        raise Refused(400, "The field id must be a lease id in hex.")
    return int(word, 16)


def _is_id(word: str) -> bool:
    return bool(re.fullmatch(r"-?[0-9a-f]{1,16}", word)) and -(2**63) <= int(word, 16) < 2**63


def _lease_command(verb: str, id_: str) -> str:
    end_of_flags = "-- " if id_.startswith("-") else ""
    return f"kvstore lease {verb} {end_of_flags}{id_}"
