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
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

import grpc

from jepsen.verdict import Finding
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.nemesis.faults.base import (
    SERVED,
    Done,
    Excuse,
    Fault,
    fewer_than_three,
)
from kvstore.nemesis.faults.processes import Kill
from kvstore.nemesis.faults.torn_log import tear
from kvstore.pb import rpc_pb2
from kvstore.server.storage.errors import StorageError
from kvstore.server.storage.wal.log import Wal
from kvstore.server.storage.wal.replay import Recovered

MAX_FLIPS = 8
START_S = 15.0
HASH_S: Final = 20.0


class TornLog(Kill):
    """SIGKILL a member during a write to its WAL, then restart the member."""

    name = "torn-log"

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        return "" if is_kvstore(cluster.program) else "it knows the log files of kvstore only"

    def victims(self) -> list[int]:
        return [self.random.choice(self.up())]

    def begin(self) -> Done:
        done = super().begin()
        folder = self.cluster.members[self.chosen[0]].data_dir / "member" / "wal"
        done.detail = tear(folder, self.random)
        if done.detail.endswith("nothing was torn"):
            done.effect = 0
        return done


class DamagedBackend(Fault):
    """Flip bits in a stopped member's database. Start the member, and later replace its disk."""

    name = "damaged-backend"
    ends_members = True
    takes_long = True
    _needs_history = True

    @classmethod
    def available(cls, cluster: Cluster) -> str:
        if not is_kvstore(cluster.program):
            return "the files of other servers have no checksums to detect it by"
        return fewer_than_three(cluster)

    def damage(self, folder: Path) -> str:
        """Damage files below ``member/``. Returns what was done, "" if nothing could be."""
        return flip_bits(folder / "snap" / "db", self.random, self.random.randint(1, MAX_FLIPS))

    def begin(self) -> Done:
        self._victim = victim = self.random.choice(self.up())
        self._excuse = Excuse(self.cluster, victim)
        done = self.hits(victim)
        self.cluster.kill(victim)
        folder = self.cluster.members[victim].data_dir / "member"
        before = read_back(folder / "wal")
        damage_text = self.damage(folder)
        done.effect = int(bool(damage_text))
        after = read_back(folder / "wal")
        self.cluster.start(victim, wait=False)
        outcome = self.serves_or_ends(victim, START_S)
        done.detail = f"{damage_text}; {outcome}"
        if outcome == SERVED:
            description, finding = compare_logs(before, after)
            done.detail += f" ({description})"
            done.findings += [finding] if finding is not None else []
        return done

    def end(self, done: Done) -> None:
        member = self.cluster.members[self._victim]
        if not member.running:
            done.detail += ", it is down"
        else:
            self._compare_state(done)
        try:
            self.cluster.replace_member(self._victim)
        finally:
            self._excuse.ends(done)
        if disarm(self.cluster):
            done.detail += ", CORRUPT was raised"

    def _compare_state(self, done: Done) -> None:
        """Compare the hash of the member's state with another member's, if both answer."""
        others = [i for i in self.up() if i != self._victim]
        if not others:
            return
        with contextlib.suppress(grpc.RpcError):
            revision = self.cluster.status(self._victim).header.revision
            own = self._hash(self._victim, revision)
            other = self._hash(others[0], revision)
            if own.compact_revision != other.compact_revision:
                return
            done.checked = 1
            done.detail += ", same hash" if own.hash == other.hash else ", another hash"
            if own.hash != other.hash:
                text = f"{done.targets[0]} has hash {own.hash} at {revision}, not {other.hash}"
                done.findings.append(Finding("damage is served", text))

    def _hash(self, number: int, revision: int) -> Any:
        request = rpc_pb2.HashKVRequest(revision=revision)
        return self.cluster.admin.call(number, "Maintenance/HashKV", request, HASH_S)


class DamagedLog(DamagedBackend):
    """Truncate a stopped member's WAL or flip bits in it. Start the member; later replace it."""

    name = "damaged-log"

    def damage(self, folder: Path) -> str:
        paths = sorted((folder / "wal").glob("*.wal"))
        if not paths:
            return ""
        path = self.random.choice(paths)
        if self.random.random() < 0.5:
            return flip_bits(path, self.random, self.random.randint(1, MAX_FLIPS))
        size = path.stat().st_size
        with path.open("r+b") as file:
            file.truncate(self.random.randrange(size))
        return f"{path.name} is shorter"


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
) -> tuple[str, Finding | None]:
    """Compare what a log read back before and after the damage. Returns a description, and a
    finding if the member accepted damaged data."""
    if isinstance(before, StorageError):
        return f"its log could not be read: {before}", None
    if isinstance(after, StorageError):
        return "", Finding("damage is served", f"it serves, although: {after}")
    written = dict(enumerate(before.entries, before.snapshot.index + 1))
    read = dict(enumerate(after.entries, after.snapshot.index + 1))
    altered = [index for index, entry in read.items() if written.get(index, entry) != entry]
    made_up = [index for index in read if index > before.snapshot.index and index not in written]
    if altered or made_up or after.metadata != before.metadata:
        text = f"entries {(altered + made_up)[:5]} are read back, and were not written so"
        return "", Finding("damaged record accepted", text)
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
