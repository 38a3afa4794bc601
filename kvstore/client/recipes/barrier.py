"""A barrier. One transaction lets a round pass or breaks it, so its parties agree on the outcome.

Under its name, ``round`` has the number of parties and the round's ID, and its version counts the
arrivals. Each party has three keys under its lease:

- ``waiting/PARTY`` is deleted when the round ends. If it vanishes earlier, its party has died.
- ``intact/ROUND/LEASE`` is deleted only if the round breaks, so a slow party can read the outcome.
- ``arrived/LEASE`` stays. It keeps an arrival whose response was lost from counting twice.

A round's end deletes all of ``waiting/``, since a transaction has room for only 128 single keys. So
the barrier refuses to go on while that prefix has a key that no party wrote.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final

from kvstore.client.errors import (
    BarrierBroken,
    Closed,
    LeaseLost,
    LockTimeout,
    OutcomeUnknown,
    Unavailable,
)
from kvstore.client.lease import AsyncLease
from kvstore.client.lock import deadline_of
from kvstore.client.recipes.waiting import foreign_key, prefix_of, require_count, wait_for_change
from kvstore.client.retries import MAX_PAUSE_S
from kvstore.client.txn import Condition, Delete, Get, Key, Operation, Put
from kvstore.client.values import Data, Entry, encode, prefix_end
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient

_ROUND: Final = re.compile(rb"\d+ -?[0-9a-f]+")


async def wait(
    client: AsyncClient,
    name: Data,
    parties: int,
    party_name: Data | None,
    ttl: float,
    timeout_s: float | None,
) -> None:
    require_count("parties", parties)
    prefix_of(name)  # validate the name before granting a lease
    deadline = deadline_of(timeout_s)
    async with client.lease(ttl) as lease:
        party = _Party(client, name, parties, party_name, lease, deadline)
        while True:
            try:
                if await party.step():
                    return
            except (Unavailable, OutcomeUnknown, LeaseLost) as error:
                if client._leases._closed:
                    raise Closed("the client is closed") from None
                if lease._loss or isinstance(error, LeaseLost):
                    raise BarrierBroken(f"this party has lost its lease: {error}") from error
                if monotonic() >= deadline:
                    raise LockTimeout(f"{name!r} was not passed in time: {error}") from error
                await client._connection.sleep(MAX_PAUSE_S)


class _Party:
    def __init__(
        self,
        client: AsyncClient,
        name: Data,
        parties: int,
        party_name: Data | None,
        lease: AsyncLease,
        deadline: float,
    ) -> None:
        self._client = client
        self._name = name
        self._parties = parties
        self._prefix = prefix = prefix_of(name)
        self._lease = lease
        self._deadline = deadline
        self._round = prefix + b"round"
        self._waiting = prefix + b"waiting/"
        self._id = b"%x" % lease.id
        self._waiter_key = self._waiting + (
            self._id if party_name is None else encode(party_name, "party")
        )
        self._arrived = prefix + b"arrived/" + self._id
        self._gave_up = False
        self._last_round = b""
        """The value of `round` at the last read, which names the `intact` keys to count."""

    async def step(self) -> bool:
        """Arrive, wait or break the round, as its state requires. Return True once it passed."""
        reads: list[Operation[Any]] = [
            *map(Get, (self._round, self._arrived, self._waiter_key)),
            Get(self._waiting, prefix=True, count_only=True),
            Get(self._intact_prefix(self._last_round), prefix=True, count_only=True),
        ]
        state = await self._client.txn(then=reads)
        current, arrived, waiter, alive, intact = state.results
        duplicate = waiter is not None and waiter.lease != self._lease.id
        if ended := arrived and (duplicate or not waiter):
            if await self._client.entry(self._intact_prefix(arrived.value) + self._id):
                return True
            if self._gave_up:
                raise LockTimeout(f"{self._name!r} did not get {self._parties} parties in time")
        if self._lease._loss:
            raise LeaseLost(self._lease._loss.reason)
        if ended:
            raise BarrierBroken(f"a party of {self._name!r} has died or given up")
        if arrived and current is None:
            raise BarrierBroken(f"{self._round!r} was deleted")
        if current and not _ROUND.fullmatch(current.value):
            raise foreign_key(self._round, "barrier")
        if current and current.value != self._last_round:
            self._last_round = current.value
            return False
        if alive > (intact if current else 0):  # a party's two keys come and go together
            raise ValueError(
                f"a key under {self._waiting!r} belongs to no party of this barrier:"
                " use another name"
            )
        # A duplicate is an earlier incarnation of this party, whose lease has not ended yet.
        if current and (alive < current.version or duplicate):
            await self._break(current, state.revision)
        elif not (arrived and current):
            await self._arrive(current, state.revision)
        elif monotonic() >= self._deadline:
            self._gave_up = True
            await self._break(current, state.revision)
        else:
            await wait_for_change(
                self._client,
                self._waiting,
                state.revision,
                self._lease._loss,
                self._deadline,
                range_end=prefix_end(self._waiting),
                filters=["NOPUT"],
            )
        return False

    async def _arrive(self, current: Entry[bytes] | None, read_at: int) -> None:
        lease = self._lease
        value = current.value if current else b"%d %s" % (self._parties, self._id)
        if (parties := value.partition(b" ")[0]) != b"%d" % self._parties:
            theirs = parties[:20].decode(errors="replace")
            raise ValueError(f"{self._name!r} waits for {theirs} parties, not {self._parties}")
        writes: list[Operation[object]] = [
            Put(self._arrived, value, lease=lease),
            Put(self._intact_prefix(value) + self._id, lease=lease),
        ]
        if (current.version if current else 0) + 1 < self._parties:
            writes += [Put(self._round, value), Put(self._waiter_key, lease=lease)]
        else:
            writes += self._end()
        unchanged = Key(self._round).mod_revision == (current.mod_revision if current else 0)
        await self._client.txn(
            unchanged, Key(self._arrived).missing, self._no_new_waiter(read_at), then=writes
        )

    async def _break(self, current: Entry[bytes], read_at: int) -> None:
        await self._client.txn(
            Key(self._round).create_revision == current.create_revision,
            self._no_new_waiter(read_at),
            then=[*self._end(), Delete(self._intact_prefix(current.value), prefix=True)],
        )

    def _no_new_waiter(self, read_at: int) -> Condition:
        """Return the condition that `step` has checked every key under ``waiting/``."""
        return Key(self._waiting, prefix=True).mod_revision <= read_at

    def _end(self) -> list[Delete]:
        return [Delete(self._round), Delete(self._waiting, prefix=True)]

    def _intact_prefix(self, round_value: bytes) -> bytes:
        return b"%sintact/%s/" % (self._prefix, round_value.partition(b" ")[2])
