"""A model of a member's WAL device, which decides when writes become durable.

Like `WalWriter`, the writer group-commits all queued batches, which become durable together after a
delay. A crash loses the queued batches. It loses the group in flight with probability 1/2, since a
write may complete without being reported. A torn write fails its checksum, so the whole group is
lost. Recovery follows the rules of `wal.replay`, and `files` checks this model against the real
WAL.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from kvstore.server.storage.wal.log import Batch, Recovered
from kvstore.server.storage.wal.replay import LogState, Replay
from kvstore.testing.simulation.machines.loop import Loop, Process
from raft import EntryTerm, SnapshotMeta, untagged

SEGMENT_BATCHES = 16
"""Batches in a segment: small, so that segments are released often."""


@dataclass(slots=True)
class Segment:
    """A WAL segment: the log's state at its start, and the batches written since."""

    start: LogState
    batches: list[Batch] = field(default_factory=list)


class DiskFailed(Exception):
    """A write or fsync failed. The member must exit, and never retries."""


class Disk:
    """The durable log, which survives crashes, and the device's latency."""

    def __init__(self, start: LogState) -> None:
        """Make a log that begins with `start`, as `Wal.create` does."""
        self.write_s = 0.002
        """The mean duration of one group commit."""
        self.stuck_until = 0.0
        """All writes stall until this time."""
        self.may_finish = True
        """Whether a write that is in flight at a crash may still become durable."""
        self.failing = ""
        """The error with which the next write fails, or "" if it succeeds."""
        self._log = Replay(
            state=replace(start), base_index=start.last_index, base_term=start.last_term
        )
        self._segments = [Segment(start)]

    def append(self, batches: list[Batch]) -> None:
        """Make a group durable. Raises ValueError for batches that do not continue the log."""
        segment = self._segments[-1]
        if len(segment.batches) >= SEGMENT_BATCHES:
            segment = Segment(replace(self._log.state))
            self._segments.append(segment)
        for batch in batches:
            self._log.add(batch)
            segment.batches.append(batch)

    def release(self, index: int) -> None:
        """Remove the segments that hold only entries up to `index`, as `Wal.release` does."""
        while len(self._segments) > 1 and self._segments[1].start.last_index <= index:
            del self._segments[0]

    def recover(self) -> Recovered:
        """Read the log back, as a starting member does."""
        start = self._segments[0].start
        log = Replay(state=replace(start), base_index=start.last_index, base_term=start.last_term)
        for segment in self._segments:
            if segment.start != log.state:
                raise ValueError("a segment's header contradicts the segments before it")
            for batch in segment.batches:
                log.add(batch)
        base = SnapshotMeta(log.base_index, log.base_term, log.state.conf_state)
        return Recovered(b"", log.state.hard_state, base, log.entries)

    def tear(self, batches: Sequence[Batch]) -> None:
        """Model a torn write. Nothing is stored, because recovery discards the whole group."""

    def crash(self) -> None:
        """Do nothing: only `FileDisk` has unsynced directory entries to lose."""

    def close(self) -> None:
        """Release any files at the end of the run."""

    def holds(self, index: int, term: EntryTerm | int, *, any_tag: bool = False) -> bool:
        """Return whether an entry is durable. `any_tag` ignores the nonce in the entry's term."""
        offset = index - self._log.base_index - 1
        entries = self._log.entries
        if not 0 <= offset < len(entries):
            return offset < 0
        return term == (untagged(entries[offset][0]) if any_tag else entries[offset][0])


class DiskWriter:
    """The log writer of one incarnation of a member (`LogWriter`)."""

    def __init__(
        self,
        loop: Loop,
        process: Process,
        name: str,
        disk: Disk,
        on_done: Callable[[int], None],
        on_error: Callable[[BaseException], None],
    ) -> None:
        self._loop = loop
        self._process = process
        self._name = name
        self._disk = disk
        self._on_done = on_done
        self._on_error = on_error
        self._queue: list[tuple[int, Batch]] = []
        self._writing: list[tuple[int, Batch]] = []

    def submit(self, token: int, batch: Batch) -> None:
        self._queue.append((token, batch))
        if not self._writing:
            self._start()

    def release(self, index: int) -> None:
        self._disk.release(index)

    def close(self) -> None:
        """Flush all queued batches synchronously, as in a clean shutdown."""
        if self._writing or self._queue:
            self._writing += self._queue
            self._queue = []
            self._finish()

    def crash(self) -> None:
        """Cut the power: the group in flight is either completed or torn."""
        if self._disk.failing:
            return
        if not self._writing:
            return
        group = [batch for _, batch in self._writing]
        if self._loop.random.random() < 0.5 and self._disk.may_finish:
            self._disk.append(group)
        else:
            self._disk.tear(group)

    def _start(self) -> None:
        self._writing, self._queue = self._queue, []
        delay = self._loop.random.expovariate(1 / self._disk.write_s)
        delay += max(self._disk.stuck_until - self._loop.now, 0.0)
        self._loop.after(delay, f"{self._name} wrote", self._finish, self._process)

    def _finish(self) -> None:
        if not self._writing:
            return  # `close` has written it meanwhile
        group, self._writing = self._writing, []
        if self._disk.failing:
            # A failed write may still have reached the disk.
            if self._loop.random.random() < 0.5:
                self._disk.append([batch for _, batch in group])
            self._on_error(DiskFailed(self._disk.failing))
            return
        self._disk.append([batch for _, batch in group])
        if self._queue:
            self._start()
        self._on_done(group[-1][0])
