"""A store with a watch hub on top, as the node wires them, and a client's view of the streams."""

import random
from collections.abc import Sequence

from kvstore.pb.kv_pb2 import Event, KeyValue
from kvstore.pb.rpc_pb2 import WatchCreateRequest, WatchResponse
from kvstore.server.client_port.messages import unframed
from kvstore.server.mvcc.steps import drain
from kvstore.server.mvcc.store import Changes, Store
from kvstore.server.storage.backend.memory import MemoryBackend
from kvstore.server.watch.hub import WatchHub
from kvstore.server.watch.stream import WatchStream

CLUSTER_ID = 2**64 - 3
MEMBER_ID = 77
TERM = 5
MAX_REQUEST_BYTES = 1_572_864
PROGRESS_INTERVAL_S = 10.0
JITTER_SEED = 1

NOPUT = WatchCreateRequest.NOPUT
NODELETE = WatchCreateRequest.NODELETE


class World:
    """One member's store and hub; `now` is its clock."""

    def __init__(self, *, max_request_bytes: int = MAX_REQUEST_BYTES, **limits: int) -> None:
        self.backend = MemoryBackend()
        self.store = Store(self.backend)
        self.hub = WatchHub(
            self.store,
            cluster_id=CLUSTER_ID,
            member_id=MEMBER_ID,
            max_request_bytes=max_request_bytes,
            progress_interval=PROGRESS_INTERVAL_S,
            random=random.Random(JITTER_SEED),
            **limits,
        )
        self.store.on_events = self.publish
        self.hub.on_behind = lambda: None
        self.now = 100.0
        self.at_once = False

    def publish(self, first: int, changes: Changes) -> None:
        self.hub.note(first, changes, TERM)
        drain(self.hub.fan_out())

    def put(self, key: bytes, value: bytes = b"", lease: int = 0) -> int:
        txn = self.store.begin()
        txn.put(key, value, lease)
        return txn.commit()

    def delete(self, key: bytes) -> int:
        txn = self.store.begin()
        txn.delete(key)
        return txn.commit()

    def txn(self, puts: Sequence[tuple[bytes, bytes]], deletes: Sequence[bytes] = ()) -> int:
        txn = self.store.begin()
        for key, value in puts:
            txn.put(key, value, 0)
        for key in deletes:
            txn.delete(key)
        return txn.commit()

    def compact(self, revision: int) -> None:
        self.store.compact(revision)
        while self.store.compact_step(1000):
            pass

    def install_snapshot(self, *writes: tuple[bytes, bytes]) -> int:
        """Let the cluster write behind this member's back and install the result."""
        leader = Store(self.backend)
        for key, value in writes:
            txn = leader.begin()
            txn.put(key, value, 0)
            txn.commit()
        self.backend.commit()
        self.backend = self.backend.crash()
        self.store.restore(self.backend)
        self.hub.restored()
        return self.store.revision

    def catch_up(self) -> None:
        while self.hub.catch_up():
            pass

    def client(self) -> Client:
        return Client(self)


class Client:
    """The far end of one stream: what it is sent is decoded from the wire bytes."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.wakes = 0
        self.stream: WatchStream = world.hub.stream(self.wake)
        self.producer = None
        self._received = b""

    def wake(self) -> None:
        self.wakes += 1

    def create(self, key: bytes = b"", range_end: bytes = b"", **options: object) -> None:
        request = WatchCreateRequest(key=key, range_end=range_end, **options)
        self.stream.create(request, TERM, self.world.now, at_once=self.world.at_once)

    def watch(self, key: bytes = b"", range_end: bytes = b"", **options: object) -> int:
        """Create a watch that must succeed; return its id. Takes what is waiting before it."""
        self.create(key, range_end, **options)
        reply = self.take()[-1]
        assert reply.created
        assert not reply.canceled
        return int(reply.watch_id)

    def take(self, max_bytes: int = 1 << 40) -> list[WatchResponse]:
        data, number = self.stream.take(max_bytes)
        responses = [WatchResponse.FromString(message) for message in unframed(data)]
        assert len(responses) == number
        return responses

    def pull(self, most: int) -> list[WatchResponse]:
        """Like `take`, but read only `most` bytes of a producer, as a connection does."""
        self.producer = self.producer or self.stream.take_producer(most)
        if self.producer is None:
            data, _ = self.stream.take_short(most)
            self.stream.sent()
            return [WatchResponse.FromString(message) for message in unframed(data)]
        if not self._received:
            self.stream.wait()
        data = self.producer.read(most)
        assert len(data) <= most
        self._received += data
        if not self.producer.is_done:
            return []
        self.producer = None
        self.stream.sent()
        messages = unframed(self._received)
        self._received = b""
        return [WatchResponse.FromString(message) for message in messages]

    def close(self) -> None:
        self.stream.close()
        if self.producer is not None:
            self.producer.close()

    def take_one(self) -> WatchResponse:
        responses = self.take()
        assert len(responses) == 1, responses
        return responses[0]


def summary(response: WatchResponse) -> list[tuple[str, bytes, int]]:
    """The events of a response as (type, key, mod_revision)."""
    return [
        ("DELETE" if event.type else "PUT", event.kv.key, event.kv.mod_revision)
        for event in response.events
    ]


def revisions(responses: Sequence[WatchResponse]) -> list[int]:
    """The revisions of all events of some responses, in order."""
    return [event.kv.mod_revision for response in responses for event in response.events]


def noting_world(**limits):
    """Return a world whose events wait for `fan_out`, which pauses wherever it can."""
    world = World(**limits)
    world.store.slice_keys = 1
    world.store.on_events = lambda first, changes: world.hub.note(first, changes, TERM)
    return world


class Journal:
    """Writes at random, and works out the events of its writes without asking the store."""

    def __init__(self, world):
        self.store, self.live, self.events = world.store, {}, {}

    def write(self, random, keys):
        """Put or delete some of the keys. Return the transaction, for the caller to commit."""
        txn = self.store.begin()
        events = self.events[txn.main] = []
        for key in random.sample(keys, random.choice([1, 1, 2, 4])):
            kv, previous = KeyValue(key=key, mod_revision=txn.main), self.live.pop(key, None)
            if previous and random.random() < 0.4:
                txn.delete(key)
            else:
                kv.value = random.randbytes(random.choice([0, 1, 2, 60]))
                kv.create_revision = previous.create_revision if previous else txn.main
                kv.version = previous.version + 1 if previous else 1
                txn.put(key, kv.value, 0)
                self.live[key] = kv
            events.append(Event(type="PUT" if kv.version else "DELETE", kv=kv, prev_kv=previous))
        return txn

    def between(self, key, end, first, last, filters=()):
        """Return the events of the keys in [key, end), in the revisions from `first` to `last`."""
        return [
            event
            for revision in range(first, last + 1)
            for event in self.events.get(revision, ())
            if key <= event.kv.key and (end is None or event.kv.key < end)
            if event.type not in filters
        ]
