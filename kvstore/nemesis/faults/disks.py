"""Disks that are slow, full, or fail to sync.

For `full-disk`, a member gets a small ext4 in a file, as in `kvstore.nemesis.faults.power_disk`. A
member whose disk fails must end. It is started again once the disk works, and the errors that it
logged are excused.
"""

import contextlib
import errno
import os
import re
import shutil
import threading
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import ClassVar, NamedTuple

from jepsen.verdict import Finding
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import probes
from kvstore.nemesis.faults import power_disk
from kvstore.nemesis.faults.base import EXIT_S, Done, Excuse, Fault, Resource
from kvstore.nemesis.faults.maintenance import Call
from kvstore.nemesis.faults.syncs import SyncFault
from kvstore.pb import rpc_pb2
from kvstore.system.files import preallocate

SYNC_DELAY_S = (0.02, 0.5)
END_S = 10.0
"""How long to wait for a member under load to exit after its disk fails."""
MANY_FAILURES = 50
"""Failed syncs that a member cannot have survived by chance. A few syncs may fail without harm
(copies of the backend), but none of the log."""
MAX_LARGE_VALUES = 40
DISK_BYTES = 1 << 30
"""Size of the member's own disk. It must hold etcd's six 64 MB log files without filling up."""
BACKING_BYTES = DISK_BYTES + (16 << 20)
"""Memory that backs the disk image. It is larger, so that only the file system can fill up."""
LARGE_BYTES = 1_000_000
NOISE_WRITERS = 2
NOISE_BYTES = 1 << 20
NOISE_BLOCKS = 32
"""Number of blocks that each writer overwrites in turn."""
METRICS_S = 5.0
REFERENCE_S = 1.0
"""Length of the reference measurement before the fault."""
MIN_RATIO = 1.5
"""A disk counts as slow if syncs take this many times as long as in the reference time."""
MIN_SYNCS = 20
"""Minimum number of syncs by all members before the fault, and during it, to prove anything."""
_SYNCS = r"^etcd_disk_wal_fsync_duration_seconds_(count|sum)(?:\{[^}]*\})? (\S+)$"


class SyncTime(NamedTuple):
    """The count and total duration of a member's WAL fsyncs."""

    number: float
    seconds: float

    def since(self, earlier: SyncTime) -> SyncTime:
        return SyncTime(self.number - earlier.number, self.seconds - earlier.seconds)


def slowed(times: Sequence[tuple[SyncTime, SyncTime]]) -> tuple[int, str]:
    """Return how much longer members' syncs took during a fault than before.

    Args:
        times: each member's syncs in the reference time and during the fault.

    Returns:
        Total milliseconds, 0 if nothing is proven, and a description.
    """
    both = [(before, during) for before, during in times if before.number > 0 and during.number > 0]
    sync_count = min(sum(b.number for b, _ in both), sum(u.number for _, u in both))
    if sync_count < MIN_SYNCS:
        return 0, f"nothing proven: {sync_count:g} syncs are too few to measure the disk's speed"
    took_s = sum(during.seconds for _, during in both)
    expected_s = sum(during.number * before.seconds / before.number for before, during in both)
    if took_s < MIN_RATIO * expected_s or took_s <= 0.0:
        return 0, f"nothing proven: syncs took {took_s:.3f} s, {expected_s:.3f} s expected"
    longer_ms = max(1, round((took_s - expected_s) * 1000))
    return longer_ms, f"syncs took {longer_ms} ms longer in total than at the earlier speed"


class SlowDisk(Fault):
    """Slow down the members' disk by writing and fsyncing other files on it.

    The effect is the additional time that the members' own syncs took, in milliseconds.
    """

    name = "slow-disk"
    may_miss = True
    _resources = Resource.PROCESSES | Resource.PEER_LINKS

    def __init__(self, cluster: Cluster, random: Random) -> None:
        super().__init__(cluster, random)
        self._stop = threading.Event()

    def begin(self) -> Done:
        folder = self.cluster.members[0].log_path.parent
        earlier = self._syncs(self.up())
        self._stop.wait(REFERENCE_S)
        self._before = self._syncs(list(earlier))
        self._reference = {i: now.since(earlier[i]) for i, now in self._before.items()}
        self._writers = [
            threading.Thread(
                target=self._write, args=(folder / f"noise-{n}",), name="noise", daemon=True
            )
            for n in range(NOISE_WRITERS)
        ]
        for writer in self._writers:
            writer.start()
        return Done(self.names(list(self._before)))

    def _write(self, path: Path) -> None:
        noise = bytes(NOISE_BYTES)
        with contextlib.suppress(OSError):  # stop writing if the disk fills up
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DSYNC, 0o600)
            try:
                while not self._stop.is_set():
                    for block in range(NOISE_BLOCKS):
                        os.pwrite(descriptor, noise, block * NOISE_BYTES)
                        if self._stop.is_set():
                            break
            finally:
                os.close(descriptor)
        path.unlink(missing_ok=True)

    def _syncs(self, numbers: Sequence[int]) -> dict[int, SyncTime]:
        """Return members' syncs since their start. Members that do not answer are left out."""
        sync_times = {}
        for number in numbers:
            with contextlib.suppress(OSError, KeyError, ValueError):
                text = probes.metrics(self.cluster, number, METRICS_S).decode()
                values = dict(re.findall(_SYNCS, text, re.MULTILINE))
                sync_times[number] = SyncTime(float(values["count"]), float(values["sum"]))
        return sync_times

    def end(self, done: Done) -> None:
        after = self._syncs(list(self._before))
        self._stop.set()
        for writer in self._writers:
            writer.join()
        done.effect, done.detail = slowed(
            [(self._reference[i], now.since(self._before[i])) for i, now in after.items()]
        )

    def abandon(self) -> None:
        self._stop.set()


class SlowSync(SyncFault):
    """Delay each fsync of one member by up to half a second."""

    name = "slow-sync"

    def delay_s(self) -> float:
        return self.random.uniform(*SYNC_DELAY_S)

    def begin(self) -> Done:
        self._victim = self.random.choice(self.up())
        self._excuse = Excuse(self.cluster, self._victim)
        delay_s = self.delay_s()
        log_alone = self.random.random() < 0.5
        done = self.hits(self._victim)
        self._log_alone = self.change_syncs(self._victim, delay_s, log_alone=log_alone)
        done.detail = f"{delay_s:.2f} s each" if delay_s else ""
        return done

    def end(self, done: Done) -> None:
        done.effect = self.mend_syncs()


class FailingSync(SlowSync):
    """Make every fsync of one member fail. The member must stop acknowledging writes and exit."""

    name = "failing-sync"
    ends_members = True

    def delay_s(self) -> float:
        return 0.0

    def begin(self) -> Done:
        done = super().begin()
        self.ends(self._victim, END_S)
        return done

    def end(self, done: Done) -> None:
        super().end(done)
        done.detail = f"{done.effect} failed"
        if self._log_alone:
            done.detail += ", of the log alone"
        must_end = done.effect > (0 if self._log_alone else MANY_FAILURES)
        may_end_s = END_S if done.effect else 0.0
        if self.ends(self._victim, EXIT_S if must_end else may_end_s):
            self._excuse.ends(done)
        elif must_end:
            text = f"{done.targets[0]} runs on after {done.effect} failed syncs"
            done.findings.append(Finding("failed syncs survived", text))
        self.start_ended(self._victim)


class FullDisk(Call):
    """Fill one member's disk. The member may exit, or keep serving until it needs more space."""

    name = "full-disk"
    ends_members = True
    _resources = Resource.ALL
    _failed: ClassVar[str] = ""
    """Why the disk could not be created."""

    @classmethod
    def prepare(cls, cluster: Cluster, stack: ExitStack) -> None:
        if power_disk.missing():
            return
        member = cluster.members[-1]
        cls._failed = ""
        try:
            own_disk = power_disk.PowerDisk(
                cluster.directory.resolve(), f"{member.name}.disk", BACKING_BYTES, DISK_BYTES
            )
        except (power_disk.DiskError, OSError) as error:
            cls._failed = str(error)
            return
        stack.callback(own_disk.remove)
        stack.callback(_keep_data, own_disk.folder / "data", member.data_dir)
        member.data_dir = own_disk.folder / "data"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        why = power_disk.missing() or cls._failed
        return why or ("" if cls._victims(cluster) else "no member has its own disk")

    @staticmethod
    def _victims(cluster: Cluster) -> list[int]:
        shared_device = cluster.directory.stat().st_dev
        members = enumerate(cluster.members)
        return [
            i for i, m in members if m.running and m.data_dir.parent.stat().st_dev != shared_device
        ]

    def begin(self) -> Done:
        victims = self._victims(self.cluster)
        if not victims:
            return Done([])
        self._victim = victims[0]
        self._excuse = Excuse(self.cluster, self._victim)
        self._ballast = self.cluster.members[self._victim].data_dir.parent / "ballast"
        done = self.hits(self._victim)
        filled_bytes = _fill(self._ballast)
        self._write_until_exit()
        done.detail = f"{filled_bytes >> 20} MiB of ballast"
        return done

    def _write_until_exit(self) -> None:
        """Write large values until the member exits. Small ones may fit in preallocated space."""
        member = self.cluster.members[self._victim]
        for _ in range(MAX_LARGE_VALUES):
            if not member.running:
                return
            request = rpc_pb2.PutRequest(key=b"chaos/large", value=bytes(LARGE_BYTES))
            others = [i for i in self.up() if i != self._victim] or self.up()
            self.call(self.random.choice(others), "KV/Put", request)
        self.ends(self._victim, END_S)

    def end(self, done: Done) -> None:
        if not done.targets:
            return
        done.effect = int(not self.cluster.members[self._victim].running)
        self._ballast.unlink()
        if done.effect:
            self._excuse.ends(done)
        self.start_ended(self._victim)


def _keep_data(on_own_disk: Path, usual_place: Path) -> None:
    """Copy a member's data off its disk, since it may explain a finding."""
    with contextlib.suppress(OSError):
        shutil.copytree(on_own_disk, usual_place)


def _fill(path: Path) -> int:
    """Allocate all free space; return the number of bytes."""
    size = 0
    step = 1 << 30
    with path.open("wb") as file:
        while step >= 512:
            try:
                preallocate(file.fileno(), size + step)
                size += step
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                step //= 2
    return size
