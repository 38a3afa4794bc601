"""Mutants of the Lock and Election services."""

from dataclasses import replace
from typing import Any

from jepsen.checkers import queues as found
from kvstore.pb import rpc_pb2
from kvstore.server.mvcc.store import Store
from kvstore.server.services import queue
from kvstore.server.services.election import ElectionService
from kvstore.server.services.queue import WaitQueues
from kvstore.server.services.waiters import Waiter, Waiters
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Chaos, Sim, mutant

CONTENDED = Sim(clients=0, transactors=0, watchers=0, contenders=4, chaos_s=10.0)
LAGGING = replace(CONTENDED, contenders=2, faults=("hold", "pause", "slow_disk", "bad_network"))
"""A simulation in which members lag, and the lock's short queue can empty meanwhile."""
ONE_HOLDER = "one holder at a time"
LOST_KEY = "a lost place is not granted"
FRESH = "a reported holder is current"


def _skip_the_read_without_a_wait(patch: Patches) -> None:
    """Grant a waiter that never had to wait, without the confirming linearizable read."""
    waited: set[Waiter] = set()

    @patch.around(WaitQueues, "_wait_for_deletion")
    async def change(original: Any, self: WaitQueues, waiter: Waiter, older: bytes) -> None:
        waited.add(waiter)
        await original(self, waiter, older)

    @patch.around(WaitQueues, "_grant")
    async def grant(original: Any, self: WaitQueues, waiter: Waiter) -> Any:
        return await original(self, waiter) if waiter in waited else waiter.header


@mutant("a linearizable read confirms every grant", "CON-05, CON-06", ONE_HOLDER, hunt=LAGGING)
def lock_is_granted_at_the_first_look(patch: Patches) -> None:
    _skip_the_read_without_a_wait(patch)


@mutant(
    "a linearizable read confirms every grant",
    "CON-05, CON-06",
    f"{found.LOCK_SERVICE}: {found.TWO_HOLDERS}",
    f"{found.LOCK_SERVICE}: {found.NOT_RISING}",
    hunt=Chaos((found.LOCK_SERVICE,), ("pause", "slow-links", "lossy-links"), runs=6),
)
def real_lock_is_granted_at_the_first_look(patch: Patches) -> None:
    _skip_the_read_without_a_wait(patch)


@mutant("a waiter whose lease has ended is not granted", "CON-05", LOST_KEY, hunt=CONTENDED)
def waiter_does_not_look_at_its_own_key(patch: Patches) -> None:
    patch.set(Waiters, "holds", lambda self, waiter: True)

    @patch.instead(Waiters, "confirm")
    async def confirm(self: Waiters, waiter: Waiter) -> bool:
        return True


@mutant("a waiter waits for all older keys", "CON-05", ONE_HOLDER, hunt=CONTENDED)
def waiter_waits_only_for_its_predecessor(patch: Patches) -> None:
    seen: set[tuple[Store, int]] = set()

    @patch.around(queue, "last_created_before_steps")
    def find(original: Any, store: Store, start: bytes, end: bytes, revision: int) -> Any:
        is_repeat = (store, revision) in seen
        seen.add((store, revision))
        return original(store, start, end, 0 if is_repeat else revision)


@mutant("Leader is linearizable", "CON-12", FRESH, hunt=CONTENDED)
def leader_of_an_election_is_read_locally(patch: Patches) -> None:
    @patch.around(ElectionService, "leader")
    async def leader(original: Any, self: ElectionService, call: Any, request: Any) -> Any:
        key = await self._leader_key(call, request.name)
        store = self._core.store
        if key is None:
            return await original(self, call, request)
        return self._response(store.revision, store.get(key) or b"")


@mutant("only a leader proclaims", "CON-11", FRESH, ONE_HOLDER, hunt=CONTENDED)
def former_leader_proclaims(patch: Patches) -> None:
    @patch.instead(ElectionService, "_if_still_leader")
    async def unguarded(self: ElectionService, call: Any, leader: Any, op: Any) -> Any:
        return await self._queues.txn(call, rpc_pb2.TxnRequest(success=[op]))


@mutant("Observe never goes back", "CON-13", "leaders are observed in order", hunt=CONTENDED)
def observe_repeats_the_first_value_of_a_leader(patch: Patches) -> None:
    @patch.around(ElectionService, "_follow")
    async def follow(
        original: Any, self: ElectionService, key_value: bytes, seen: Any, watch: Any, send: Any
    ) -> Any:
        last = await original(self, key_value, seen, watch, send)
        await send([self._response(self._core.store.revision, key_value)])
        return last
