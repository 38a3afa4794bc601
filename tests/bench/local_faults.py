"""What the proxies of ``kvstore local --faults`` cost: ``python -m tests.bench.local_faults``.

Two clusters run all the time and alternate, so a busy moment of the machine hits both alike.
"""

import argparse
import asyncio
import contextlib
import statistics
import subprocess
import sys
from collections.abc import Iterator

from kvstore.cluster.base_port import client_ports
from tests.bench.frames import run_load
from tests.bench.servers import machine
from tests.bench.workloads import BenchFailed, put_bodies
from tests.harness.ports import free_base_port

OUTSTANDING = (1, 64)
WARM_UP_S = 0.5


@contextlib.contextmanager
def local(*options: str) -> Iterator[list[str]]:
    """Run three members, and yield their endpoints."""
    base = free_base_port()
    command = [sys.executable, "-m", "kvstore", "local", "--ephemeral", f"--base-port={base}"]
    with subprocess.Popen([*command, *options], stdout=subprocess.PIPE, text=True) as process:
        try:
            if not any(line.startswith("Ctrl-C stops") for line in process.stdout):
                raise BenchFailed("kvstore local did not start")
            yield [f"127.0.0.1:{port}" for port in client_ports(3, base)]
        finally:
            process.terminate()


def put_rate(endpoints: list[str], outstanding: int, seconds: float) -> float:
    path, bodies = "/etcdserverpb.KV/Put", put_bodies(outstanding)
    load = asyncio.run(
        run_load(endpoints, path, bodies, outstanding, seconds=seconds, warm_up=WARM_UP_S)
    )
    if load.failed or not load.answered:
        raise BenchFailed(f"{load.failed} puts failed, {load.answered} were answered")
    return load.rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each load in each round")
    options = parser.parse_args()
    print(machine())
    print("| Outstanding puts | Plain, /s | With --faults, /s | Cost | Cost in each round |")
    print("|--:|--:|--:|--:|:--|")
    with local() as plain, local("--faults") as proxied:
        for outstanding in OUTSTANDING:
            rounds = [
                [put_rate(each, outstanding, options.seconds) for each in (plain, proxied)]
                for _ in range(options.rounds)
            ]
            without, with_ = map(statistics.median, zip(*rounds, strict=True))
            costs = [1 - slow / fast for fast, slow in rounds]
            print(
                f"| {outstanding} | {without:,.0f} | {with_:,.0f} | {statistics.median(costs):.0%}"
                f" | {min(costs):.0%} to {max(costs):.0%} |"
            )


if __name__ == "__main__":
    main()
