"""Damage files of one member while it is down.

A torn write at the end of a log is normal after a crash: the member cuts it off and continues. Any
other damage is a disk fault. The member must detect it and never serve it: it refuses to start, or
fails when it reads the damage. Afterwards the member is replaced, since it may have lost
acknowledged writes. Until then it could vote without knowing its earlier promises, so only one
member is damaged at a time.

If the member serves all the same, the fault checks two things: what its log reads back now against
what it read back before, and the hash of its state against another member's. Nothing may be read
back that was not written; entries at the end may be missing, as after a torn write.
"""

import contextlib
import shutil
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

import grpc

from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.nemesis.faults.torn_log import tear
from kvstore.nemesis.kind import Resource, server_fault
from kvstore.nemesis.real_scene import (
    SERVED,
    Anomaly,
    LogMark,
    RealScene,
)
from kvstore.nemesis.scene import Script
from kvstore.pb import rpc_pb2
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.log import Wal
from kvstore.server.storage.wal.replay import Recovered

MAX_FLIPS = 8
START_S = 15.0
HASH_S: Final = 20.0


def _has_other_log(cluster: Cluster) -> str:
    return "" if is_kvstore(cluster.program) else "it knows the log files of kvstore only"


def _has_no_checksums(cluster: Cluster) -> str:
    why = "the files of other servers have no checksums to detect it by"
    return "" if is_kvstore(cluster.program) else why


_damages = server_fault(
    Resource.ALL,
    ends_members=True,
    takes_long=True,
    needs_history=1,
    min_members=3,
    lacks=_has_no_checksums,
)


@server_fault(Resource.PROCESSES, ends_members=True, lacks=_has_other_log)
def torn_log(scene: RealScene) -> Script:
    """SIGKILL a member during a write to its WAL, then restart the member."""
    victim = scene.pick()
    scene.cluster.kill(victim)
    detail = tear(scene.cluster.members[victim].data_dir / "member" / "wal", scene.random)
    yield scene.counted(0 if detail.endswith("nothing was torn") else 1, detail)
    scene.start_ended(victim)


@_damages
def damaged_backend(scene: RealScene) -> Script:
    """Flip bits in a stopped member's database. Start the member, and later replace its disk."""
    yield from _damage(scene, _damage_backend)


@_damages
def damaged_log(scene: RealScene) -> Script:
    """Truncate a stopped member's WAL or flip bits in it. Start the member; later replace it."""
    yield from _damage(scene, _damage_log)


def _damage_backend(folder: Path, random: Random) -> str:
    return flip_bits(folder / "snap" / "db", random, random.randint(1, MAX_FLIPS))


def _damage_log(folder: Path, random: Random) -> str:
    paths = sorted((folder / "wal").glob("*.wal"))
    if not paths:
        return ""
    path = random.choice(paths)
    if random.random() < 0.5:
        return flip_bits(path, random, random.randint(1, MAX_FLIPS))
    size = path.stat().st_size
    with path.open("r+b") as file:
        file.truncate(random.randrange(size))
    return f"{path.name} is shorter"


def _damage(scene: RealScene, damage: Callable[[Path, Random], str]) -> Script:
    """`damage` changes files below ``member/``. It returns what it did, or "" if nothing."""
    cluster = scene.cluster
    victim = scene.pick()
    mark = LogMark(cluster, victim)
    cluster.kill(victim)
    folder = cluster.members[victim].data_dir / "member"
    before = read_back(folder / "wal")
    done = damage(folder, scene.random)
    after = read_back(folder / "wal")
    cluster.start(victim, wait=False)
    outcome = scene.serves_or_ends(victim, START_S)
    injection = scene.counted(1 if done else 0, f"{done}; {outcome}")
    if outcome == SERVED:
        description, anomaly = compare_logs(before, after)
        injection.detail += f" ({description})"
        scene.anomalies += [anomaly] if anomaly else []
    yield injection
    is_running = cluster.members[victim].running
    injection.detail += _compare_state(scene, victim) if is_running else ", it is down"
    try:
        cluster.replace_member(victim)
    finally:
        scene.excused.append(mark.section())
    if disarm(cluster):
        injection.detail += ", CORRUPT was raised"


def _compare_state(scene: RealScene, victim: int) -> str:
    """Compare the hash of a member's state with another's, if both answer. Return a remark."""
    if not (others := scene.up(without=victim)):
        return ""
    call = scene.cluster.admin.call
    try:
        revision = scene.cluster.status(victim).header.revision
        request = rpc_pb2.HashKVRequest(revision=revision)
        own = call(victim, "Maintenance/HashKV", request, HASH_S)
        other = call(others[0], "Maintenance/HashKV", request, HASH_S)
    except grpc.RpcError:
        return ""
    if own.compact_revision != other.compact_revision:
        return ""
    scene.checked = 1
    if own.hash == other.hash:
        return ", same hash"
    text = f"{scene.targets[0]} has hash {own.hash} at {revision}, not {other.hash}"
    scene.found("damage is served", text)
    return ", another hash"


def read_back(wal_dir: Path) -> Recovered | StorageError:
    """Open a copy of a closed log. Returns its content, or why it does not open."""
    with tempfile.TemporaryDirectory(prefix="log-", dir=wal_dir.parent.parent) as scratch:
        copied = Path(scratch) / "wal"
        shutil.copytree(wal_dir, copied)
        try:
            wal, recovered = Wal.open(copied)
        except StorageError as error:
            return error
        wal.close()
        return recovered


def compare_logs(
    before: Recovered | StorageError, after: Recovered | StorageError
) -> tuple[str, Anomaly | None]:
    """Compare what a log read back before and after the damage. Returns a description, and an
    anomaly if the member accepted damaged data."""
    if isinstance(before, StorageError):
        return f"its log could not be read: {before}", None
    if isinstance(after, StorageError):
        return "", Anomaly("damage is served", f"it serves, although: {after}")
    written = dict(enumerate(before.entries, before.snapshot.index + 1))
    read = dict(enumerate(after.entries, after.snapshot.index + 1))
    altered = [index for index, entry in read.items() if written.get(index, entry) != entry]
    made_up = [index for index in read if index > before.snapshot.index and index not in written]
    if altered or made_up or after.metadata != before.metadata:
        text = f"entries {(altered + made_up)[:5]} are read back, and were not written so"
        return "", Anomaly("damaged record accepted", text)
    lost = len(written.keys() - read.keys())
    if lost:
        return f"the last {lost} entries are cut as a torn write", None
    return "its log reads back as before", None


def flip_bits(path: Path, random: Random, count: int) -> str:
    """Flip bits in non-zero bytes of a file. Returns what was done."""
    content = path.read_bytes()
    used_bytes = len(content.rstrip(b"\0"))
    if not used_bytes:
        return ""
    flipped = 0
    with path.open("r+b") as file:
        for _ in range(count * 100):
            offset = random.randrange(used_bytes)
            if flipped == count or not content[offset]:
                continue
            file.seek(offset)
            file.write(bytes([content[offset] ^ 1 << random.randrange(8)]))
            flipped += 1
    return f"{flipped} bits of {path.name} are flipped"


def disarm(cluster: Cluster) -> int:
    """Clear all CORRUPT alarms, as an operator does after replacing the member."""
    number = cluster.leader()
    call = partial(cluster.admin.call, number, "Maintenance/Alarm")
    count = 0
    with contextlib.suppress(grpc.RpcError):
        for alarm in call(rpc_pb2.AlarmRequest(alarm=rpc_pb2.CORRUPT)).alarms:
            request = rpc_pb2.AlarmRequest(
                action=rpc_pb2.AlarmRequest.DEACTIVATE,
                memberID=alarm.memberID,
                alarm=rpc_pb2.CORRUPT,
            )
            call(request)
            count += 1
    return count
