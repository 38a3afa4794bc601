"""The servers that benchmarks compare, fresh clusters of them, and the machine they run on."""

import contextlib
import datetime
import os
import platform
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from kvstore.cluster.processes.launch import PROGRAM
from tests.bench.tls import TlsCluster
from tests.harness.cluster import Cluster
from tests.harness.etcd_programs import etcd_binary

BUILD = Path("build")
"""Holds the members' data. /tmp may be memory, which would make every fsync free."""


def machine() -> dict[str, str | int]:
    """Describe the machine on which the figures are measured."""
    cpu = platform.processor() or platform.machine()
    info = Path("/proc/cpuinfo")
    if info.exists():
        named = [line for line in info.read_text().splitlines() if line.startswith("model name")]
        cpu = named[0].split(":", 1)[1].strip() if named else cpu
    return {
        "date": datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%d"),
        "cpu": cpu,
        "cores": os.cpu_count() or 0,
        "system": f"{platform.system()} {platform.release()}",
        "python": platform.python_version(),
    }


def programs(only: str | None) -> dict[str, tuple[str, ...]]:
    """The servers to measure."""
    given = os.environ.get("ETCD_BIN")
    if given and only != "kvstore" and shutil.which(given) is None:
        raise SystemExit(f"ETCD_BIN is {given}, which is not a program")
    both = {
        "kvstore": PROGRAM,
        "etcd": (etcd_binary("etcd"),),
    }
    return {only: both[only]} if only else both


def etcd_version(program: Sequence[str]) -> str:
    """The number that ``etcd --version`` shows."""
    done = subprocess.run([*program, "--version"], capture_output=True, text=True, check=True)
    return done.stdout.splitlines()[0].rpartition(" ")[2]


def alternating(servers: Sequence[str], turn: int) -> Sequence[str]:
    """Reverse the order in every other round, so that a drift of the machine hits both alike."""
    return servers[::-1] if turn % 2 else servers


@contextlib.contextmanager
def fresh_cluster(
    program: Sequence[str], members: int = 3, flags: Sequence[str] = (), *, tls: bool = False
) -> Iterator[Cluster]:
    """Start empty members, and remove them and their data afterwards."""
    BUILD.mkdir(exist_ok=True)
    kind = TlsCluster if tls else Cluster
    with (
        tempfile.TemporaryDirectory(dir=BUILD, prefix="cluster-") as folder,
        kind(members, Path(folder), program, flags) as cluster,
    ):
        cluster.start()
        yield cluster
