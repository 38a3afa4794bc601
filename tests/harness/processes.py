"""Calls to real processes for hunts and scenarios, and watches read at the caller's pace.

Nothing here retries on its own, except `until_answered`: callers see each response as it came.
"""

import queue
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import grpc

from jepsen.client import Client
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2

PATIENCE_S = 60.0
"""Timeout for any condition that must eventually hold."""
FLAGS = (
    "--snapshot-count=100",
    "--snapshot-catchup-entries=10",
    "--watch-progress-notify-interval=300ms",
)
"""The flags of the scenarios: a short log, and frequent progress notifications."""


def until_answered(call: Callable[[], Any]) -> Any:
    """Repeat a call until it succeeds. Only for calls that may run twice."""

    def attempt() -> list[Any] | None:
        try:
            return [call()]
        except grpc.RpcError:
            return None

    return wait_until(attempt, PATIENCE_S, "an answer")[0]


class WatchCall:
    """A Watch stream whose responses are read only on demand, so a caller can read slowly."""

    def __init__(self, client: Client) -> None:
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self.call = client.channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=rpc_pb2.WatchRequest.SerializeToString,
            response_deserializer=rpc_pb2.WatchResponse.FromString,
        )(iter(self._requests.get, None), timeout=2 * PATIENCE_S)

    def create(self, prefix: bytes, start_revision: int = 0, **fields: Any) -> None:
        """Request a watch of a prefix without waiting for the response."""
        create = rpc_pb2.WatchCreateRequest(
            key=prefix, range_end=prefix + b"\xff", start_revision=start_revision, **fields
        )
        self._requests.put(rpc_pb2.WatchRequest(create_request=create))

    def ask(self, prefix: bytes, start_revision: int = 0, **fields: Any) -> Any:
        """Create a watch of a prefix; return the response, which must be the next one."""
        self.create(prefix, start_revision, **fields)
        response = self.next()
        assert response.created, response
        return response

    def ask_progress(self) -> None:
        progress = rpc_pb2.WatchProgressRequest()
        self._requests.put(rpc_pb2.WatchRequest(progress_request=progress))

    def next(self) -> Any:
        """Return the next response. Raises grpc.RpcError when the stream breaks."""
        return next(self.call)

    def close(self) -> None:
        self._requests.put(None)
        self.call.cancel()


@contextmanager
def watch_call(client: Client) -> Iterator[WatchCall]:
    call = WatchCall(client)
    try:
        yield call
    finally:
        call.close()
