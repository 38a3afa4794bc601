"""The time to claim and complete a job, with few and with many waiting jobs."""

import argparse
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kvstore.client import Put
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.testing import Cluster
from tests.client.peers import etcd_binary

FEW, ROUNDS, BATCH = 10, 300, 125


def fill(etcd, name, count):
    """Write the jobs in batches. Only the version of the counter needs a write for each."""
    for first in range(0, count, BATCH):
        numbers = range(first, min(first + BATCH, count))
        etcd.txn(then=[Put(f"{name}/jobs/{number:020}", "job") for number in numbers])
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda _: etcd.put(f"{name}/count"), range(count)))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=100_000)
    sizes = (FEW, parser.parse_args().jobs)
    for server, program in {"kvstore": PROGRAM, "etcd": [etcd_binary("etcd")]}.items():
        with (
            tempfile.TemporaryDirectory() as directory,
            Cluster(1, Path(directory), program=program, links=False) as cluster,
        ):
            cluster.start()
            etcd, times = cluster.client(timeout_s=60), {size: [] for size in sizes}
            queues = {size: etcd.queue(str(size)) for size in sizes}
            for size in sizes:
                fill(etcd, size, size)
            for _ in range(ROUNDS):
                for size, queue in queues.items():
                    began = time.perf_counter()
                    queue.claim().complete()
                    times[size].append(time.perf_counter() - began)
                    queue.put("job")
        few, many = (1000 * statistics.median(times[size]) for size in sizes)
        print(
            f"{server}: {few:.2f} ms with {FEW}, {many:.2f} ms with {sizes[1]:,} ({many / few:.2f})"
        )


if __name__ == "__main__":
    main()
