"""`make test-large`: a cluster with a million keys changes its members, is compacted and
defragmented.

All of it happens under a steady load of writes, on members with limited memory and with disks that
are 60 % full, here and with real etcd. What the clients notice is the result. Needs root, for the
limits. etcd needs ``--memory=3072``.
"""

import argparse
import asyncio
import contextlib
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import grpc

from kvstore.nemesis.faults import power_disk
from kvstore.nemesis.faults.power_disk import Disk, DiskError
from kvstore.pb import rpc_pb2
from tests.bench.failover import Writer
from tests.bench.memory import MemoryGroup, private_bytes
from tests.bench.servers import BUILD, etcd_version, machine, programs
from tests.bench.workloads import BenchFailed, Figure, fill, number
from tests.harness.client import AsyncClient, Client, prefix_end
from tests.harness.cluster import Cluster

KEYS = 1_000_000
MEMORY_MIB = 1024
DISK_MIB = 3072
DISK_SHARE = 0.6
"""How full the disks are before the first step."""
STEP_S = 600.0
"""Time allowed for one step, seconds."""
SAMPLE_EVERY_S = 0.2
"""Interval for sampling the members' memory, seconds."""
PREFIX = b"large/"


class LargeCluster:
    """Three members and a spare host, each with its own disk and memory limit."""

    def __init__(
        self, folder: Path, program: tuple[str, ...], memory_mib: int, disk_mib: int
    ) -> None:
        self._folder = folder
        self._program = program
        self._memory_bytes, self._disk_bytes = memory_mib << 20, disk_mib << 20
        self._stack = contextlib.ExitStack()
        self._disks: list[Disk] = []
        self._filler_bytes = 0
        self.most_private_bytes = 0
        self.cluster = Cluster(3, folder, program, ("--quota-backend-bytes=0",), token="large")

    def __enter__(self) -> LargeCluster:
        with contextlib.ExitStack() as stack:
            for member in range(3):
                self._equip(member, stack)
            stack.enter_context(self.cluster)  # its processes end before their disks go
            self.cluster.start()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def _equip(self, number: int, stack: contextlib.ExitStack) -> None:
        member = self.cluster.members[number]
        group = MemoryGroup(f"{self._folder.name}-{member.name}", self._memory_bytes)
        stack.callback(group.remove)
        member.program = group.command(self._program)
        own = Disk(self._folder / member.name, self._folder / f"{member.name}.image",
                   self._disk_bytes)  # fmt: skip
        stack.callback(own.remove)
        self._disks.append(own)
        member.data_dir = own.folder / "data"

    def fill_disks(self) -> None:
        """Fill all disks until the fullest has `DISK_SHARE` of its bytes in use."""
        used = 0
        for each in self._disks:
            space = os.statvfs(each.folder)
            used = max(used, (space.f_blocks - space.f_bfree) * space.f_frsize)
        self._filler_bytes = int(self._disk_bytes * DISK_SHARE) - used
        if self._filler_bytes <= 0:
            raise BenchFailed(f"{used:,} bytes are too much for disks of {self._disk_bytes:,}")
        for each in self._disks:
            self._put_filler(each)

    def _put_filler(self, each: Disk) -> None:
        with (each.folder / "filler").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, self._filler_bytes)

    # The steps.

    def add_member(self) -> None:
        """Add a fourth member as a learner, and promote it."""
        added = self.cluster.new_member()
        with contextlib.ExitStack() as stack:
            self._equip(added, stack)
            # Remove its disk after its process has ended, and before the other members' disks.
            self._stack.push(stack.pop_all())
            self._stack.callback(self.cluster.members[added].kill)
        self._put_filler(self._disks[added])
        self.cluster.replace_member(added, learner=True, timeout_s=STEP_S)
        self.cluster.promote_member(added, timeout_s=STEP_S)

    def lose_member(self, lost: int) -> None:
        """Kill a member, and let an empty one take its place."""
        self.cluster.replace_member(lost, learner=True, timeout_s=STEP_S)
        self.cluster.promote_member(lost, timeout_s=STEP_S)

    def compact(self) -> None:
        """Compact all revisions, and wait until they are removed."""
        client = self.cluster.client(self.cluster.leader())
        revision = client.get(b"x").header.revision
        request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
        client.call("KV/Compact", request, STEP_S)

    def defragment(self) -> None:
        """Defragment one member after the other, the leader last."""
        for member in (*self.cluster.followers(), self.cluster.leader()):
            self.cluster.client(member).defragment(STEP_S)

    # What is measured.

    def under_load(
        self, name: str, clients: Sequence[int], step: Callable[[], None]
    ) -> Iterator[Figure]:
        """Take a step while clients write through some members."""
        endpoints = [self.cluster.members[i].endpoint for i in clients]
        took, writer = asyncio.run(self._under_load(endpoints, step))
        pause = writer.longest_pause(writer.acknowledged[0][1])
        delays = sorted(end - begin for begin, end in writer.acknowledged)
        yield Figure(name, took, "s", "lower")
        yield Figure(f"{name}: longest time without a write", pause, "s", "lower")
        yield Figure(f"{name}: 99 % of the writes within", delays[len(delays) * 99 // 100] * 1000,
                     "ms", "lower")  # fmt: skip
        yield Figure(f"{name}: failed writes", writer.failed, "", "lower")

    async def _under_load(
        self, endpoints: Sequence[str], step: Callable[[], None]
    ) -> tuple[float, Writer]:
        clients = [AsyncClient(endpoint) for endpoint in endpoints]
        looking = asyncio.create_task(self._sample_memory())
        try:
            async with Writer(clients) as writer:
                await writer.steady(time.monotonic())
                began = time.monotonic()
                await asyncio.to_thread(step)
                ended = time.monotonic()
                await writer.steady(ended)
                return ended - began, writer
        finally:
            looking.cancel()
            for client in clients:
                await client.close()

    async def _sample_memory(self) -> None:
        while True:
            for member in self.cluster.members:
                if member.process is not None and member.running:
                    used = private_bytes(member.process.pid)
                    self.most_private_bytes = max(self.most_private_bytes, used)
            await asyncio.sleep(SAMPLE_EVERY_S)


def measure(large: LargeCluster, keys: int) -> Iterator[Figure]:
    """Take all steps, and check that no key was lost."""
    cluster = large.cluster
    began = time.monotonic()
    fill(cluster, PREFIX, keys)
    yield Figure(f"{keys:,} keys are written", keys / (time.monotonic() - began), "keys/s")
    fill(cluster, PREFIX, keys // 3)  # so that the compaction has something to remove
    large.fill_disks()
    lost = cluster.followers()[0]
    stay = [i for i in range(3) if i != lost]
    yield from large.under_load("a new member joins", stay, large.add_member)
    yield from large.under_load("a lost member is replaced", stay, lambda: large.lose_member(lost))
    yield from large.under_load("a compaction", stay, large.compact)
    yield from large.under_load("all members are defragmented", stay, large.defragment)
    yield Figure("most memory of a member", large.most_private_bytes / 2**20, "MiB", "lower")
    for member in cluster.numbers:
        found = count(cluster.client(member))
        if found != keys:
            raise BenchFailed(f"{cluster.members[member].name} has {found:,} of {keys:,} keys")
    cluster.wait_equal_hashes()


def count(client: Client) -> int:
    """Return how many keys a member has."""
    response: Any = client.get(PREFIX, range_end=prefix_end(PREFIX), count_only=True, timeout=60.0)
    return int(response.count)


def run_one(
    name: str, program: tuple[str, ...], options: argparse.Namespace
) -> tuple[dict[str, Figure], str]:
    """Measure one server. Return the figures, and the error that ended the run, if any."""
    folder = BUILD / "large" / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    figures: dict[str, Figure] = {}
    try:
        with LargeCluster(folder, program, options.memory, options.disk) as large:
            for figure in measure(large, options.keys):
                figures[figure.name] = figure
                print(f"{name:8} {figure.name:60} {number(figure)}", file=sys.stderr, flush=True)
    except (BenchFailed, AssertionError, DiskError, OSError, grpc.RpcError) as error:
        return figures, f"{name} failed: {error}"
    shutil.rmtree(folder)
    return figures, ""


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="large", description=__doc__.splitlines()[0])
    parser.add_argument("--keys", type=int, default=KEYS, help="default %(default)s")
    parser.add_argument("--memory", type=int, default=MEMORY_MIB, help="MiB (%(default)s)")
    parser.add_argument("--disk", type=int, default=DISK_MIB, help="MiB (%(default)s)")
    parser.add_argument("--only", choices=["kvstore", "etcd"], help="measure one server alone")
    return parser.parse_args(arguments)


def table(ours: dict[str, Figure], etcd: dict[str, Figure]) -> str:
    """A Markdown table of medians; the ratio is always ours/etcd."""
    compared = bool(ours and etcd)
    head = ["kvstore", "etcd", "kvstore/etcd"] if compared else ["kvstore" if ours else "etcd"]
    lines = [f"| | {' | '.join(head)} |", "|:--" + "|--:" * len(head) + "|"]
    for name in ours or etcd:
        cells = [number(side[name]) if name in side else "-" for side in (ours, etcd)]
        both = name in ours and name in etcd and etcd[name].value
        ratio = f"{ours[name].value / etcd[name].value:.2f}" if both else "-"
        note = " (less is better)" if (ours or etcd)[name].better == "lower" else ""
        shown = [*cells, ratio] if compared else [number((ours or etcd)[name])]
        lines.append(f"| {name}{note} | {' | '.join(shown)} |")
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure and print the table; 1 if this project's server fails, 2 if it is not possible."""
    options = parse(arguments)
    if why := power_disk.missing():
        print(f"large: {why}", file=sys.stderr)
        return 2
    servers = programs(options.only)
    results = {name: run_one(name, program, options) for name, program in servers.items()}
    ours, etcd = (results.get(name, ({}, "")) for name in ("kvstore", "etcd"))
    about = machine()
    if "etcd" in servers:
        about["etcd"] = etcd_version(servers["etcd"])
    limits = (f"{options.keys:,} keys of 256 bytes, {options.memory:,} MiB of memory and"
              f" {options.disk:,} MiB of disk for each member")  # fmt: skip
    text = f"{limits}; {', '.join(f'{k} {v}' for k, v in about.items())}.\n\n"
    text += table(ours[0], etcd[0])
    text += "".join(f"\n\n{why}" for why in (ours[1], etcd[1]) if why)
    print(text)
    return int(bool(ours[1]))


if __name__ == "__main__":
    sys.exit(main())
