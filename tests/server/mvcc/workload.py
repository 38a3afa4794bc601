"""Does the same random writes, compactions and restarts to a store and to the naive model."""

from random import Random

from kvstore.pb.rpc_pb2 import PutRequest, RangeRequest
from kvstore.server.mvcc.contents import load_steps
from kvstore.server.mvcc.keyvalue import plain_put
from kvstore.server.mvcc.steps import drain
from kvstore.server.mvcc.store import Store
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.apply.model import Model

KEYS = (b"\0", b"a", b"a\0", b"a\0\0", b"b", b"b\0", b"c", b"d", b"e", b"f", b"\xff")
"""Some are direct successors, which a wrong cursor would skip."""
VALUES = (b"x", b"y", b"z" * 20, b"v" * 127, b"v" * 128)
FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


class Workload:
    """The model's `revision` is the committed one, while its `written` has open writes too."""

    def __init__(self, seed):
        self.random, self.model = Random(seed), Model()
        self.store = Store(MemoryBackend())
        self.store.on_events = lambda first, changes: self.events.extend(enumerate(changes, first))
        self.events = []
        self.txn = None
        """The open transaction, which is paused between steps."""

    def states(self, count):
        """Yield after each of `count` steps, some of which are restarts."""
        for _ in range(count):
            if self.txn is None and self.random.random() < 0.1:
                self.restart()
            else:
                self.step()
            yield

    def step(self):
        """Do something that may happen between two slices of a read."""
        if self.random.random() < 0.5:
            self.store.compact_step(self.random.choice((1, 2, 100)))
        if self.txn is None and self.random.random() < 0.1:
            self.compact()
        else:
            self.write()

    def write(self):
        if self.txn is None and self.random.random() < 0.3:
            self._put_together()
        else:
            self._transact()

    def commit(self):
        """Finish the open transaction, if there is one."""
        if self.txn is not None:
            self.store.resume_write()
            assert self.txn.commit() == self.model.finish()
            self.txn = None

    def compact(self):
        revision = self.model.revision - self.random.choice((0, 0, 1, 3, 6))
        if revision > self.model.compact_revision:
            self.store.compact(revision)
            self.model.compact(revision)

    def restart(self):
        self.store.backend.commit()
        backend = self.store.backend.crash()
        self.store.restore(backend, self.random.choice((None, drain(load_steps(backend, 2)))))

    def _put_together(self):
        random, store, model = self.random, self.store, self.model
        for _ in range(random.randint(1, 3)):
            if random.random() < 0.5:
                revision = store.begin_puts(self._puts(random.sample(KEYS, random.randint(1, 3))))
            else:
                request = PutRequest(key=random.choice(KEYS), value=random.choice(VALUES))
                model.put_at(model.revision + 1, request)
                data, end = b"head" + request.SerializeToString() + b"tail", 4 + request.ByteSize()
                revision = store.begin_put(data, 4, plain_put(data, 4, end), end)
            assert revision == model.finish()
        store.finish_puts()

    def _transact(self):
        random, store, model = self.random, self.store, self.model
        main = model.revision + 1
        if self.txn is None:
            self.txn = store.begin()
        else:
            store.resume_write()
        for _ in range(random.randint(0, 3)):
            live, keys = model.state(main), random.sample(KEYS, random.choice((1, 1, 2, 5, 11)))
            if random.random() < 0.5:
                # A request may delete what it has put, but never overwrite it.
                keys = [key for key in keys[:4] if key not in live or live[key].mod_revision < main]
                if keys:
                    assert self.txn.put_many(self._puts(keys)) == keys
            elif keys := [key for key in keys if key in live]:
                self.txn.delete_many(keys)
                for key in keys:
                    model.write(main, key, None)
        assert store.newest == model.newest(main)
        assert self.txn.changed == (store.newest == main)
        store.pause_write()
        if random.random() < 0.6:
            self.commit()

    def _puts(self, keys):
        choice = self.random.choice
        puts = [(key, choice((b"", *VALUES)), choice((0, 0, 7, -1))) for key in keys]
        for key, value, lease in puts:
            request = PutRequest(key=key, value=value, lease=lease)
            self.model.put_at(self.model.revision + 1, request)
        return puts

    def readable_revision(self):
        return self.random.randint(max(self.model.compact_revision, 1), self.model.revision)

    def any_revision(self):
        model = self.model
        borders = (-1, 0, 0, 1, model.compact_revision - 1, model.revision, model.revision + 1)
        return self.random.choice((self.readable_revision(), self.random.choice(borders)))

    def interval(self):
        """Return a start, an end or None, and the keys between them."""
        start = self.random.choice(KEYS[:3] * 4 + KEYS)
        end = self.random.choice((None,) * 8 + KEYS[-3:] * 3 + KEYS[1:])
        return start, end, [key for key in KEYS if start <= key and (end is None or key < end)]

    def request(self, *, in_key_order=False):
        random, (start, end, _) = self.random, self.interval()
        request = RangeRequest(
            key=start,
            range_end=b"" if random.random() < 0.1 else end or b"\0",
            revision=self.any_revision(),
            limit=random.choice((-1, 0, 0, 0, 1, 2, 3, 5)),
            keys_only=random.random() < 0.3,
            count_only=random.random() < 0.15,
        )
        if not in_key_order and random.random() < 0.7:
            request.sort_order, request.sort_target = random.randrange(3), random.randrange(5)
            for name in random.sample(FILTERS, random.choice((0, 0, 1, 1, 2))):
                setattr(request, name, self.model.revision - random.randrange(6))
        return request
