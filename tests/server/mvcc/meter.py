"""Counts the work that a store does on a MemoryBackend, where a clock would be unreliable."""

from dataclasses import dataclass, field

from kvstore.server.mvcc.index import KeyIndex, KeyRecord
from kvstore.server.storage.backend.memory import MemoryBackend


@dataclass
class Work:
    keys: int = 0
    """Keys looked at in the index."""
    values: int = 0
    """Values read from the backend."""
    size: int = 0
    """Their bytes."""
    batches: list[int] = field(default_factory=list)
    """The number of values in each `get_many`."""


class Meter:
    def __init__(self, monkeypatch):
        self._work = Work()

        def observe(owner, name, note):
            original = getattr(owner, name)
            monkeypatch.setattr(owner, name, lambda *arguments: note(original(*arguments)))

        observe(KeyRecord, "live_at", self._note_key)
        observe(KeyIndex, "live_slice", self._note_keys)
        observe(MemoryBackend, "get", self._note_value)
        observe(MemoryBackend, "get_many", self._note_batch)
        observe(MemoryBackend, "scan", self._note_scan)

    def take(self):
        """Return the work since the last call."""
        work, self._work = self._work, Work()
        return work

    def slices(self, steps):
        """Run `steps`, and return the work of each slice."""
        self.take()
        return [*(self.take() for _ in steps), self.take()]

    def _note_key(self, seen):
        self._work.keys += 1
        return seen

    def _note_keys(self, result):
        self._work.keys += len(result[0])
        return result

    def _note_value(self, value):
        if value is not None:
            self._work.values += 1
            self._work.size += len(value)
        return value

    def _note_batch(self, values):
        self._work.batches.append(len(values))
        return values

    def _note_scan(self, pairs):
        return ((key, self._note_value(value)) for key, value in pairs)
