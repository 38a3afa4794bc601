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
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import probes
from kvstore.nemesis.faults import power_disk, shim, syncs
from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import (
    EXIT_S,
    LogMark,
    RealScene,
)
from kvstore.nemesis.scene import Script, Wait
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
_DISK_ERRORS: Final = WeakKeyDictionary[Cluster, str]()
"""Why a cluster's small disk could not be created."""
_on_syncs = partial(
    server_fault, Resource.PROCESSES, prepare=shim.install, lacks=syncs.unchangeable
)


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


@server_fault(Resource.PROCESSES | Resource.PEER_LINKS, may_miss=True)
def slow_disk(scene: RealScene) -> Script:
    """Slow down the members' disk by writing and fsyncing other files on it.

    The hits are the additional milliseconds that the members' own syncs took.
    """
    cluster = scene.cluster
    earlier = _sync_times(cluster, scene.up())
    yield Wait(REFERENCE_S)
    before = _sync_times(cluster, list(earlier))
    scene.target(*before)
    stop = threading.Event()
    scene.cleanup.callback(stop.set)
    paths = [cluster.members[0].log_path.with_name(f"noise-{n}") for n in range(NOISE_WRITERS)]
    writers = [
        threading.Thread(target=_write_noise, args=(path, stop), name="noise", daemon=True)
        for path in paths
    ]
    for writer in writers:
        writer.start()
    yield (injection := scene.counted())
    after = _sync_times(cluster, list(before))
    stop.set()
    for writer in writers:
        writer.join()
    times = [(before[i].since(earlier[i]), now.since(before[i])) for i, now in after.items()]
    injection.count, injection.detail = slowed(times)


def _write_noise(path: Path, stop: threading.Event) -> None:
    noise = bytes(NOISE_BYTES)
    with contextlib.suppress(OSError):  # stop writing if the disk fills up
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_DSYNC, 0o600)
        try:
            while not stop.is_set():
                for block in range(NOISE_BLOCKS):
                    os.pwrite(descriptor, noise, block * NOISE_BYTES)
                    if stop.is_set():
                        break
        finally:
            os.close(descriptor)
    path.unlink(missing_ok=True)


def _sync_times(cluster: Cluster, numbers: Sequence[int]) -> dict[int, SyncTime]:
    """Return members' syncs since their start. Members that do not answer are left out."""
    sync_times = {}
    for number in numbers:
        with contextlib.suppress(OSError, KeyError, ValueError):
            text = probes.metrics(cluster, number, METRICS_S).decode()
            values = dict(re.findall(_SYNCS, text, re.MULTILINE))
            sync_times[number] = SyncTime(float(values["count"]), float(values["sum"]))
    return sync_times


@_on_syncs()
def slow_sync(scene: RealScene) -> Script:
    """Delay each fsync of one member by up to half a second."""
    delay_s = scene.random.uniform(*SYNC_DELAY_S)
    delayed = syncs.change(scene, scene.pick(), delay_s)
    yield (injection := scene.counted(0, f"{delay_s:.2f} s each"))
    injection.count = delayed.mend()


@_on_syncs(ends_members=True)
def failing_sync(scene: RealScene) -> Script:
    """Make every fsync of one member fail. The member must stop acknowledging writes and exit."""
    victim = scene.pick()
    mark = LogMark(scene.cluster, victim)
    failing = syncs.change(scene, victim, 0.0, log_alone=scene.random.random() < 0.5)
    scene.ends(victim, END_S)
    yield (injection := scene.counted())
    injection.count = failed = failing.mend()
    injection.detail = (
        f"{failed} failed, of the log alone" if failing.log_alone else f"{failed} failed"
    )
    must_end = failed > (0 if failing.log_alone else MANY_FAILURES)
    may_end_s = END_S if failed else 0.0
    if scene.ends(victim, EXIT_S if must_end else may_end_s):
        scene.excused.append(mark.section())
    elif must_end:
        scene.found(
            "failed syncs survived", f"{scene.targets[0]} runs on after {failed} failed syncs"
        )
    scene.start_ended(victim)


def _give_own_disk(cluster: Cluster, stack: ExitStack) -> None:
    if power_disk.missing():
        return
    member = cluster.members[-1]
    try:
        own_disk = power_disk.PowerDisk(
            cluster.directory.resolve(), f"{member.name}.disk", BACKING_BYTES, DISK_BYTES
        )
    except (power_disk.DiskError, OSError) as error:
        _DISK_ERRORS[cluster] = str(error)
        return
    stack.callback(own_disk.remove)
    stack.callback(_keep_data, own_disk.folder / "data", member.data_dir)
    member.data_dir = own_disk.folder / "data"


def _on_own_disk(cluster: Cluster) -> list[int]:
    shared_device = cluster.directory.stat().st_dev
    members = enumerate(cluster.members)
    return [i for i, m in members if m.running and m.data_dir.parent.stat().st_dev != shared_device]


def _lacks_own_disk(cluster: Cluster) -> str:
    why = power_disk.missing() or _DISK_ERRORS.get(cluster)
    return why or ("" if _on_own_disk(cluster) else "no member has its own disk")


@server_fault(Resource.ALL, ends_members=True, prepare=_give_own_disk, lacks=_lacks_own_disk)
def full_disk(scene: RealScene) -> Script:
    """Fill one member's disk. The member may exit, or keep serving until it needs more space."""
    if not (candidates := _on_own_disk(scene.cluster)):
        yield scene.counted()
        return
    victim = scene.pick(candidates)
    member = scene.cluster.members[victim]
    mark = LogMark(scene.cluster, victim)
    ballast = member.data_dir.parent / "ballast"
    filled_bytes = _fill(ballast)
    _write_until_exit(scene, victim)
    yield (injection := scene.counted(0, f"{filled_bytes >> 20} MiB of ballast"))
    if not member.running:
        injection.count = 1
        scene.excused.append(mark.section())
    ballast.unlink()
    scene.start_ended(victim)


def _write_until_exit(scene: RealScene, victim: int) -> None:
    """Write large values until the member exits. Small ones may fit in preallocated space."""
    request = rpc_pb2.PutRequest(key=b"chaos/large", value=bytes(LARGE_BYTES))
    for _ in range(MAX_LARGE_VALUES):
        if not scene.cluster.members[victim].running:
            return
        scene.try_call(scene.random.choice(scene.up(without=victim) or [victim]), "KV/Put", request)
    scene.ends(victim, END_S)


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
