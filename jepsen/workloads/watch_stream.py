"""Records the watches of a stream, each as an operation (see `checkers.watch`).

Every workload that watches uses it, so that each response has the time at which it was read.
"""

import contextlib
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from jepsen.checkers.watch import DELETE, PUT, STRAY, Details
from jepsen.history import Op
from jepsen.rounds.client import Connection, Failed
from jepsen.rounds.recorder import blank
from jepsen.workloads.base import Workload
from kvstore.pb import kv_pb2, rpc_pb2

CLIENT: Final = 3000
"""The client number of the watches that do not resume one another."""
PADDING: Final = b"." * 4096
"""A suffix that makes a value large. It is stripped from the recorded history."""
WHOLE_STREAM: Final = -1
"""The watch ID in the response to a progress request."""


@dataclass(slots=True)
class Watched:
    """An open watch, and the revision that it has reached."""

    op: Op
    details: Details
    reached: int = 0

    def awaits(self, revision: int) -> bool:
        """Return whether this watch has yet to see the put of all keys at `revision`."""
        wanted = 0 <= self.op.value[0] <= revision and PUT not in self.details.filters
        return wanted and self.reached < revision


class WatchStream:
    """Makes the requests of one stream, and sorts its responses by watch.

    Create all watches before the first progress request. In etcd, the reply to a later creation can
    overtake the progress, which then seems to hold for the new watch.
    """

    def __init__(
        self,
        workload: Workload,
        connection: Connection,
        *,
        slow: bool = False,
        client: int = CLIENT,
        f: str = "watch",
    ) -> None:
        """`client` and `f` are those of the recorded operations."""
        self.connection = connection
        self.slow = slow
        self.live: dict[int, Watched] = {}
        """The created watches, by their IDs."""
        self._client = client
        self._f = f
        self._workload = workload
        self._recorder = workload.recorder
        self._pending: deque[Watched] = deque()
        self._ended: set[int] = set()

    @property
    def over(self) -> bool:
        """Whether all watches were cancelled."""
        return bool(self._ended) and not self.live and not self._pending

    def create(self, create: rpc_pb2.WatchCreateRequest) -> rpc_pb2.WatchRequest:
        details = Details(
            end=(create.range_end or create.key + b"\0").decode(),
            filters=[(PUT, DELETE)[kind] for kind in create.filters],
            prev_kv=create.prev_kv,
            slow=self.slow,
            is_kvstore=self._workload.is_kvstore,
        )
        op = self._op(self._f, create.key.decode())
        op.value = [create.start_revision]
        op.result = []
        self._pending.append(Watched(op, details))
        return rpc_pb2.WatchRequest(create_request=create)

    @contextlib.contextmanager
    def only(self, create: rpc_pb2.WatchCreateRequest) -> Iterator[Watched]:
        """Record the stream's only watch, which the block reads, and the error that breaks it.

        The watch is recorded even if it was never created: its client must still catch up.
        """
        self.create(create)
        watched = self._pending[-1]
        try:
            yield watched
        except Failed as failure:
            watched.op.error = str(failure)
        finally:
            if self._pending:
                self._record(self._pending.pop())
            self.close()

    def cancel(self, watch_id: int) -> rpc_pb2.WatchRequest:
        """Return the request that cancels a watch, which may have ended already."""
        watched = self.live.get(watch_id)
        if watched and watched.details.cancel_sent is None:
            watched.details.cancel_sent = self._recorder.now()
        return rpc_pb2.WatchRequest(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id))

    def take(self, response: rpc_pb2.WatchResponse) -> None:
        watch_id = response.watch_id
        if response.created:
            self._created(response)
        elif watch_id == WHOLE_STREAM and not response.events and not response.canceled:
            for watched in self.live.values():
                # In etcd, progress can overtake the reply to a cancellation.
                if watched.details.cancel_sent is None:
                    self._add_response(watched, response)
        elif watch_id not in self.live:
            # A compaction and the client may both cancel the same watch.
            if watch_id not in self._ended or not response.canceled:
                self._record_stray(f"a response came for watch {watch_id}, which is not open")
        elif response.canceled:
            self._ended.add(watch_id)
            self.live[watch_id].details.compact_revision = response.compact_revision
            self._record(self.live.pop(watch_id))
        else:
            self._add_response(self.live[watch_id], response)

    def awaiting(self, revision: int) -> list[Watched]:
        """Return the watches that have yet to see a put of all keys at a revision."""
        return [watched for watched in self.live.values() if watched.awaits(revision)]

    def close(self) -> None:
        """Record the watches that are still open."""
        for watched in self.live.values():
            self._record(watched)
        self.live.clear()

    def _created(self, response: rpc_pb2.WatchResponse) -> None:
        if not self._pending or (response.watch_id in self.live and not response.canceled):
            self._record_stray(f"watch {response.watch_id} was created twice, or without a request")
            return
        watched = self._pending.popleft()
        watched.details.created = response.header.revision
        if not watched.op.value[0]:
            watched.reached = response.header.revision
        if response.canceled:
            watched.details.refusal = response.cancel_reason
            self._record(watched)
        else:
            self.live[response.watch_id] = watched

    def _add_response(self, watched: Watched, response: rpc_pb2.WatchResponse) -> None:
        header = response.header.revision
        events = [*map(_event_record, response.events)]
        watched.op.result.append([header, events])
        watched.details.times.append(self._recorder.now())
        watched.reached = max(watched.reached, events[-1][0] if events else header)

    def _record(self, watched: Watched) -> None:
        watched.op.value.append(vars(watched.details))
        watched.op.end = self._recorder.now()
        self._recorder.records.append(watched.op)

    def _record_stray(self, text: str) -> None:
        op = self._op(STRAY, "")
        op.result = text
        self._recorder.records.append(op)

    def _op(self, f: str, key: str) -> Op:
        op = blank(self._client, self._workload.name, f, key, None, self.connection.name)
        op.start = op.end = self._recorder.now()
        return op


def _text(data: bytes) -> str:
    return data.removesuffix(PADDING).decode(errors="replace")


def _event_record(event: kv_pb2.Event) -> list[Any]:
    """Convert an event to its form in a history (see `checkers.watch`)."""
    kv = event.kv
    is_put = event.type == kv_pb2.Event.PUT
    previous = _text(event.prev_kv.value) if event.HasField("prev_kv") else None
    return [
        kv.mod_revision,
        "PUT" if is_put else "DELETE",
        _text(kv.key),
        _text(kv.value) if is_put else None,
        kv.version,
        kv.create_revision,
        previous,
    ]
