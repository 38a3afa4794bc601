"""Compacts at the revisions of a workload's writes, in phases with pauses between them."""

from collections import deque
from typing import Final

from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import blank
from jepsen.workloads.base import Workload
from kvstore.cluster.recording.records import NS_PER_S

FIRST_PAUSE_S: Final = 5.0
"""Delay before the first compaction, so that a never-compacted store is tested too."""
PAUSES_S: Final = (3.0, 5.0, 12.0)
PHASE: Final = (5, 15)
"""The fewest and the most compactions between two pauses."""
RECENT: Final = 5


class Compactor:
    """Decides when and at which revision a workload compacts."""

    def __init__(self, workload: Workload) -> None:
        self.head = 1
        """The highest revision that a write was answered with."""
        self.compacted = 0
        """The highest revision of an acknowledged compaction."""
        self._workload = workload
        self._recent = {f: deque([1], maxlen=RECENT) for f in ("put", "delete")}
        self._due_s: float | None = None
        self._left = workload.random.randint(*PHASE)

    def note(self, write: Op) -> None:
        self.head = max(self.head, write.revision)
        if write.outcome is Outcome.OK and write.result is not False:
            self._recent[write.f].append(write.revision)

    def old_revision(self) -> int:
        """Draw any revision since the last compaction."""
        return self._workload.random.randint(min(self.compacted + 1, self.head), self.head)

    async def step(self, client: int, connection: Connection) -> None:
        """Send a compaction request if one is due and the run allows it."""
        workload = self._workload
        random = self._workload.random
        now_s = workload.recorder.now() / NS_PER_S
        if self._due_s is None:
            self._due_s = now_s + FIRST_PAUSE_S
        if now_s < self._due_s or not workload.may_compact:
            return
        revision = random.choice([*self._recent["put"], *self._recent["delete"]])
        if random.random() < 0.2:
            revision = self.old_revision()
        if revision <= self.compacted:
            return
        self._left -= 1
        self._due_s = now_s + (random.uniform(0.5, 1.5) if self._left else random.choice(PAUSES_S))
        self._left = self._left or random.randint(*PHASE)

        async def compact(op: Op) -> None:
            await connection.call("compact", revision=revision, physical=random.random() < 0.3)
            self.compacted = max(self.compacted, revision)

        op = blank(client, workload.name, "compact", "", revision, connection.name)
        await workload.recorder.op(op, compact)
