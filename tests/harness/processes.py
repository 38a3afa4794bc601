"""Clusters of real processes for hunts and scenarios, and watches read at the caller's pace.

Nothing here retries on its own, except `until_answered`: callers see each response as it came.
"""

import queue
import re
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc

from jepsen.client import Client
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2

PATIENCE_S = 60.0
"""Timeout for any condition that must eventually hold."""
WRITES_PER_CHECK = 200
"""Writes between two checks whether the log was compacted."""
_COMPACTED_LOG = re.compile(rb'"(?:kept_from|compact-index)":\s*(\d+)')
FLAGS = (
    "--snapshot-count=100",
    "--snapshot-catchup-entries=10",
    "--watch-progress-notify-interval=300ms",
)


class ConnectedCluster(Cluster):
    """A cluster that keeps a client for each member until `close`, and inspects the members."""

    client_class = Client

    def __init__(self, size: int, directory: Path, **options: Any) -> None:
        self._clients: dict[int, Client] = {}
        super().__init__(size, directory, **options)

    def client(self, number: int) -> Client:  # type: ignore[override]
        if number not in self._clients:
            self._clients[number] = self.client_class(self.members[number].endpoint)
        return self._clients[number]

    def close(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()
        super().close()

    def first_log_index(self, number: int) -> int:
        """Return the first index kept by a member's last log compaction (etcd logs one less)."""
        indexes = _COMPACTED_LOG.findall(self.members[number].log_path.read_bytes())
        return max(map(int, indexes), default=0)

    def wait_revision(self, number: int, revision: int, timeout_s: float = PATIENCE_S) -> None:
        def is_applied() -> bool:
            with suppress(grpc.RpcError):
                response = self.client(number).get(b"-", serializable=True)
                return bool(response.header.revision >= revision)
            return False

        wait_until(is_applied, timeout_s, f"member {number} is at revision {revision}")

    def hashes_at(self, revision: int, timeout_s: float = PATIENCE_S) -> set[tuple[int, int]]:
        """Return the members' (hash, compact revision), once they have caught up."""

        def comparable() -> set[tuple[int, int]] | None:
            responses = [self.client(i).hash_kv(revision) for i in range(len(self.members))]
            hashes = {(each.hash, each.compact_revision) for each in responses}
            # At a compaction's own revision, a member returns the hash that it has cached from
            # before the compaction, unless it has restarted since (MNT-21, MNT-23).
            return hashes if len({compacted for _, compacted in hashes} - {revision}) < 2 else None

        for number in range(len(self.members)):
            self.wait_revision(number, revision, timeout_s)
        return wait_until(comparable, timeout_s, "all members have applied the last compaction")


class Processes(ConnectedCluster):
    """The cluster of a hunt or a scenario. Its flags are `FLAGS` unless given."""

    def __init__(self, size: int, directory: Path, **options: Any) -> None:
        super().__init__(size, directory, **{"flags": FLAGS, **options})
        self.own_flags: dict[int, Sequence[str]] = {}
        """Member -> extra flags, which follow the common flags."""

    def command(self, number: int) -> list[str]:
        return [*super().command(number), *self.own_flags.get(number, ())]

    @contextmanager
    def cut_off_until_it_needs_a_snapshot(self, number: int, key: bytes) -> Iterator[int]:
        """Cut a member off and write a key until the others have compacted the log that it lacks.
        Yields the last revision. Afterwards the link heals; whatever was sent meanwhile is lost."""
        assert self.links is not None
        others = [i for i in range(len(self.members)) if i != number]
        with self.partitioned([number]):
            needed_index = self.status(number, PATIENCE_S).raftIndex + 1
            deadline = time.monotonic() + PATIENCE_S
            until_answered(lambda: self.client(others[0]).put(key))  # wait until there is a leader
            while min(map(self.first_log_index, others)) <= needed_index:
                assert time.monotonic() < deadline, "the log is not compacted"
                last = max(self.client(others[0]).put_many([key] * WRITES_PER_CHECK))
            yield last
            self.links.reset(number)

    def restart(self, number: int) -> None:  # type: ignore[override]
        """SIGKILL a member and start it again."""
        self.kill(number)
        self.start(number)

    def metric(self, number: int, name: str) -> float:
        """Return the sum of a metric's samples on one member."""
        url = f"http://{self.members[number].endpoint}/metrics"
        with urllib.request.urlopen(url, timeout=PATIENCE_S) as response:
            lines = response.read().decode().splitlines()
        samples = [line for line in lines if line.startswith((f"{name} ", f"{name}{{"))]
        return sum(float(line.rpartition(" ")[2]) for line in samples)

    def same_hash(self) -> bool:
        """Return whether all members have the same hash at a new, uncompacted revision."""
        hashes = self.hashes_at(self.client(0).put(b"-").header.revision)
        return len({value for value, _ in hashes}) == 1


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
