"""Reads a trial's state again and again, until it has stopped changing."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from kvstore.client import ClientError
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.kubernetes.control_plane import NODES, ControlPlane
from kvstore.cluster.recording.run import Change
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.testing.chaos.compare.state import BOOKKEEPING, Reader, State
from kvstore.testing.chaos.plan import Plan

IDLE_S: Final = 5.0
KUBERNETES_IDLE_S: Final = 12.0
"""How long a state must stay unchanged to count as settled. Controllers often requeue at 10 s."""
_READ_EVERY_S: Final = 0.5
_OF_KUBE_APISERVER: Final = tuple(
    f"api-priority-and-fairness-config-{role}-v1" for role in ("producer", "consumer")
)
"""The field managers that kube-apiserver uses besides its own name."""
_PAGE: Final = 500


class NotSettled(Exception):
    """The state could not be read, or kept changing. `state` is the last one read, if any."""

    def __init__(self, text: str, state: State | None = None) -> None:
        super().__init__(text)
        self.state = state


class Convergence:
    def __init__(
        self,
        plan: Plan,
        cluster: Cluster,
        plane: ControlPlane | None,
        deleted: Iterable[bytes] = (),
    ) -> None:
        """`deleted` are the prefixes under which the program has deleted objects in other runs."""
        self._plan = plan
        self._cluster = cluster
        self._plane = plane
        self._deleted = set(deleted)
        managers = (
            ("kubelet" if name == NODES else name for name in plane.components) if plane else ()
        )
        self._reader = Reader(plan.ignored, {*managers, *_OF_KUBE_APISERVER})
        self.has_changes = False
        self.idle_s = min(KUBERNETES_IDLE_S if plane else IDLE_S, plan.patience_s)

    def change(self, change: Change) -> None:
        self._reader.change(change)
        self.has_changes |= not change.key.startswith(BOOKKEEPING) and not change.lease

    async def at_rest(
        self,
        rest_s: Callable[[State], float],
        is_over: Callable[[], Awaitable[bool]],
        limit_s: float,
    ) -> State:
        """Wait for the state to settle, and return it. Raises NotSettled after `limit_s`.

        Args:
            rest_s: returns how long a state must stay unchanged. It returns infinity if the program
                might just be backing off; the wait then lasts at least `plan.patience_s`.
            is_over: returns whether nothing can change the state any more, or nobody needs it.
        """
        began = changed = time.monotonic()
        state = None
        needed_s = 0.0
        why = "the cluster's keys could not be read"
        while (now := time.monotonic()) < began + limit_s:
            has_had_time = now >= max(began + self._plan.patience_s, changed + self.idle_s)
            was_over = await is_over()
            is_due = has_had_time or now >= changed + needed_s
            # Watch events can lag, so confirm with a read before ending the wait.
            needs_read = self.has_changes or is_due or was_over
            if needs_read and (latest := await self.read()) is not None:
                if was_over or (is_due and latest == state):
                    return latest
                if latest != state:
                    why = last_change(state, latest, limit_s) if state else why
                    state = latest
                    changed = now
                    needed_s = await asyncio.to_thread(rest_s, latest)
            await asyncio.sleep(_READ_EVERY_S)
        raise NotSettled(why, state)

    async def read(self) -> State | None:
        """Return the present state, or None if no member answers."""
        self.has_changes = False
        cluster = self._cluster
        pairs = list[KeyValue]()
        endpoints = [cluster.members[number].own_endpoint for number in cluster.numbers]
        key = b"\0"
        revision = 0
        more = True
        try:
            async with cluster.async_client(endpoints=endpoints) as client:
                while more:
                    page = await client.get(key, range_end=b"\0", limit=_PAGE, revision=revision)
                    pairs += page.kvs
                    revision = revision or page.header.revision
                    more = page.more
                    key = pairs[-1].key + b"\0" if more else key
        except ClientError:
            return None
        self._deleted |= self._plane.request_faults.proxy.deleted() if self._plane else set()
        return await asyncio.to_thread(self._reader.state, pairs, tuple(self._deleted))


def last_change(earlier: State, later: State, limit_s: float) -> str:
    """Return a message that names a changing key or field, in the form that --ignore accepts."""
    old, new = ({each.key: each for each in state.entries} for state in (earlier, later))
    key = min(key for key in old.keys() | new.keys() if old.get(key) != new.get(key))
    what = f"the {(new.get(key) or old[key]).title}"
    if key in old and key in new:
        paths = old[key].fields.keys() | new[key].fields.keys()
        changed = (p for p in paths if old[key].fields.get(p) != new[key].fields.get(p))
        what = f"{field} of {what}" if (field := "".join(min(changed, default=()))) else what
    return (
        f"{what} still changed {limit_s:.0f} s after the work had ended; name it with --ignore, or"
        " raise --timeout"
    )
