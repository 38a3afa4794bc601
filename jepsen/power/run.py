"""Cut the power of one member or of all, again and again, while clients write.

Before every second cut, on average, the disk fails first: syncs return errors, and their data are
lost.

Every member must start again by itself, and every acknowledged write must be on every member with
its revision (scenarios 27 to 31 of tests/regressions).
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from random import Random

from jepsen.rounds.client import Connection, Failed
from jepsen.verdict import Finding, Verdict
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.launch import PROGRAM, MemberEnded, NotInTime
from kvstore.cluster.recording.records import Validity
from kvstore.nemesis.faults.power_disk import PowerDisk

WRITERS = 8
VALUE_BYTES = 200
KEYS = 500
"""Number of keys. It is small, so that the backend's pages are rewritten often."""
MIN_WRITES = 20
"""Minimum number of acknowledged writes before each cut."""
RECOVERY_S = 60.0
FAILING_S = 0.5
"""Longest time a disk fails before its power is cut."""


class Kind(StrEnum):
    LOST = "acknowledged write lost"
    NOT_STARTED = "a member does not start"
    NOT_RECOVERED = "no recovery"
    NOT_SERVED = "a member does not serve"


@dataclass(slots=True)
class Report:
    """Results of all cuts."""

    cuts: int = 0
    of_all: int = 0
    acknowledged: int = 0
    verdict: Verdict = field(default_factory=lambda: Verdict("power", Validity.VALID))


@contextlib.contextmanager
def powered_cluster(
    directory: Path, size: int, program: Sequence[str], flags: Sequence[str]
) -> Iterator[tuple[Cluster, list[PowerDisk]]]:
    """Run a cluster in which each member has its own disk."""
    disks: list[PowerDisk] = []
    with (
        contextlib.ExitStack() as stack,  # removes every disk, even if removing another fails
        Cluster(size, directory / "members", program=program, flags=flags, links=False) as cluster,
    ):
        for member in cluster.members:
            disk = PowerDisk(directory, f"{member.name}.disk")
            stack.callback(disk.remove)
            disks.append(disk)
            member.data_dir = disk.folder / "data"
        cluster.start()
        yield cluster, disks


def cut_again_and_again(
    directory: Path,
    *,
    cuts: int,
    seed: int,
    size: int = 3,
    program: Sequence[str] = PROGRAM,
    flags: Sequence[str] = ("--snapshot-count=500",),
    say: Callable[[str], None] = print,
) -> Report:
    """Cut the power `cuts` times. `disk.missing` must have returned "".

    Args:
        directory: where images, mounts and logs go.
        seed: decides which members are hit, and when.
    """
    with powered_cluster(directory, size, program, flags) as (cluster, disks):
        return asyncio.run(_Cutter(cluster, disks, Random(seed), say).run(cuts))


class _Cutter:
    def __init__(
        self,
        cluster: Cluster,
        disks: Sequence[PowerDisk],
        random: Random,
        say: Callable[[str], None],
    ) -> None:
        self.cluster = cluster
        self.disks = disks
        self.random = random
        self.say = say
        self.report = Report()
        self.newest: dict[bytes, tuple[int, bytes]] = {}
        """Key -> (revision, value) of the newest acknowledged write."""
        self._count = 0

    async def run(self, cuts: int) -> Report:
        for number in range(cuts):
            cuts_all = self.random.random() < 0.5 or len(self.disks) == 1
            victims = list(range(len(self.disks)))
            if not cuts_all:
                victims = [self.random.randrange(len(self.disks))]
            try:
                await self._one_cut(victims)
            except MemberEnded as error:
                self._report(Kind.NOT_STARTED, f"after cut {number + 1}: {error}")
                break
            except NotInTime as error:
                self._report(Kind.NOT_RECOVERED, f"around cut {number + 1}: {error}")
                break
            self.report.cuts += 1
            if cuts_all:
                self.report.of_all += 1
            try:
                lost = await self._lost()
            except Failed as failure:
                self._report(Kind.NOT_SERVED, f"after cut {number + 1}: {failure}")
                break
            if lost:
                self._report(Kind.LOST, f"after cut {number + 1}: {lost[:5]}")
                break
            names = " ".join(self.cluster.members[i].name for i in victims)
            self.say(f"cut {number + 1}: {names}; {self.report.acknowledged} acknowledged")
        return self.report

    def _report(self, kind: Kind, text: str) -> None:
        self.report.verdict.validity = Validity.INVALID
        self.report.verdict.findings.append(Finding(kind.value, text))

    async def _one_cut(self, victims: Sequence[int]) -> None:
        connections = [Connection(m.name, m.endpoint) for m in self.cluster.members]
        stop = asyncio.Event()
        before = self.report.acknowledged
        writers = [
            asyncio.create_task(self._write(connections[i % len(connections)], stop))
            for i in range(WRITERS)
        ]
        try:
            await self._acknowledged(before + MIN_WRITES)
        except NotInTime:
            stop.set()
            await asyncio.gather(*writers)
            raise
        await asyncio.sleep(self.random.uniform(0.0, 0.4))
        if self.random.random() < 0.5:
            # A member that acknowledges writes although its syncs fail will lose them.
            for number in victims:
                self.disks[number].starve()
            await asyncio.sleep(self.random.uniform(0.0, FAILING_S))
        for number in victims:
            self.disks[number].cut()
        for number in victims:
            self.cluster.members[number].kill()
        stop.set()
        await asyncio.gather(*writers)
        for connection in connections:
            await connection.close()
        for number in victims:
            self.disks[number].restore()
            self.cluster.start(number, wait=False)
        await asyncio.to_thread(self.cluster.wait_ready, timeout_s=RECOVERY_S)

    async def _acknowledged(self, wanted: int) -> None:
        """Wait until `wanted` writes were acknowledged. Raises NotInTime."""
        deadline = asyncio.get_running_loop().time() + RECOVERY_S
        while self.report.acknowledged < wanted:
            if asyncio.get_running_loop().time() > deadline:
                raise NotInTime(f"{wanted} writes were not acknowledged within {RECOVERY_S:g} s")
            await asyncio.sleep(0.01)

    async def _write(self, connection: Connection, stop: asyncio.Event) -> None:
        while not stop.is_set():
            self._count += 1
            key = b"power/%04d" % self.random.randrange(KEYS)
            value = b"%d/" % self._count + b"x" * VALUE_BYTES
            try:
                response = await connection.call("put", key=key, value=value, timeout_s=2.0)
            except Failed:
                await asyncio.sleep(0.02)
                continue
            revision = response.header.revision
            self.report.acknowledged += 1
            if revision > self.newest.get(key, (0, b""))[0]:
                self.newest[key] = (revision, value)

    async def _lost(self) -> list[str]:
        """Return acknowledged writes that a member lacks. A newer revision of the key is fine: it
        may come from a write of unknown outcome."""
        lost = []
        for member in self.cluster.members:
            connection = Connection(member.name, member.endpoint)
            response = await connection.call(
                "range", key=b"power/", range_end=b"power0", timeout_s=RECOVERY_S
            )
            await connection.close()
            found = {kv.key: (kv.mod_revision, kv.value) for kv in response.kvs}
            for key, (revision, value) in self.newest.items():
                stored = found.get(key, (0, b""))
                if stored[0] < revision or (stored[0] == revision and stored[1] != value):
                    lost.append(f"{member.name}: {key.decode()} of revision {revision}")
        return lost
