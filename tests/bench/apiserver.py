"""The real kube-apiserver on kvstore and on etcd: ``python -m tests.bench.apiserver``.

Each round starts a fresh cluster and an apiserver for each server, and runs all loads in turn on
config maps. A ratio is the median of the rounds' ratios.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import closing

from tests.bench.options import add_members, positive
from tests.bench.servers import alternating, etcd_version, fresh_cluster, machine, programs
from tests.kube import control_plane
from tests.kube.plane import CLIENTS, config_map, everywhere
from tests.kube.rest import Rest

OBJECTS = 1000
PAGE = 100
LISTS = 10
VALUE = "x" * 1000
COLLECTION = "/api/v1/namespaces/default/configmaps"
SINGLES = "/api/v1/namespaces/kube-public/configmaps"


class Loads:
    """Each load checks its result. It may need the objects of those before it."""

    def __init__(self, rest: Rest, objects: int) -> None:
        self.rest, self.objects = rest, objects
        self.names = [f"single-{number}" for number in range(max(1, objects // 4))]
        self.version = ""

    def create_in_parallel(self) -> None:
        everywhere(lambda n: self.rest.create(COLLECTION, config_map(f"c{n}", VALUE)), self.objects)

    def create(self) -> None:
        for name in self.names:
            self.rest.create(SINGLES, config_map(name, VALUE))

    def update(self) -> None:
        for name in self.names:
            self._update(name, "updated")

    def _update(self, name: str, mark: str) -> None:
        updated = self.rest.call("PUT", f"{SINGLES}/{name}", config_map(name, mark + VALUE))
        self.version = updated["metadata"]["resourceVersion"]

    def list(self) -> None:
        for _ in range(LISTS):
            assert len(self.rest.list(COLLECTION, PAGE)[0]) == self.objects

    def watch(self) -> None:
        events = self.rest.stream(SINGLES, lambda _: None, resourceVersion=self.version)
        with closing(events):
            for name in self.names:
                self._update(name, "watched")
                assert next(events)["object"]["metadata"]["resourceVersion"] == self.version

    def delete_collection(self) -> None:
        assert len(self.rest.delete(COLLECTION)["items"]) == self.objects


LOADS: dict[str, Callable[[Loads], None]] = {
    f"create, {CLIENTS} clients": Loads.create_in_parallel,
    "create, one client": Loads.create,
    "update, one client": Loads.update,
    f"list in pages of {PAGE}": Loads.list,
    "update until its watch event": Loads.watch,
    "delete a collection": Loads.delete_collection,
}


def measure(program: Sequence[str], members: int, objects: int) -> dict[str, float]:
    """Return the seconds that each load takes."""
    seconds = {}
    with fresh_cluster(program, members) as cluster, control_plane.ControlPlane(cluster) as control:
        control.start()
        loads = Loads(Rest(control), objects)
        for title, load in LOADS.items():
            began = time.perf_counter()
            load(loads)
            seconds[title] = time.perf_counter() - began
        loads.rest.forget_connections()
    return seconds


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="apiserver", description=__doc__.splitlines()[0])
    add_members(parser)
    parser.add_argument("--rounds", type=positive(int), default=5, help="default %(default)s")
    parser.add_argument(
        "--objects",
        type=positive(int),
        default=OBJECTS,
        help="in the collection; default %(default)s",
    )
    options = parser.parse_args(arguments)
    if problem := control_plane.missing():
        parser.error(problem)
    servers = programs(None)
    samples = {server: [] for server in servers}
    for round_ in range(options.rounds):
        for server in alternating(list(servers), round_):
            samples[server].append(measure(servers[server], options.members, options.objects))
            figures = " ".join(f"{seconds:6.2f}" for seconds in samples[server][-1].values())
            print(f"round {round_ + 1}: {server:8}{figures}", file=sys.stderr, flush=True)
    kubernetes = ".".join(map(str, control_plane.version()))
    print(machine() | {"etcd": etcd_version(servers["etcd"]), "kubernetes": kubernetes})
    print("\n| Load | kvstore | etcd | rate, as a ratio |\n|:--|--:|--:|--:|")
    for title in LOADS:
        ours, etcd = ([sample[title] for sample in samples[server]] for server in servers)
        ratios = [theirs / own for own, theirs in zip(ours, etcd, strict=True)]
        print(
            f"| {title} | {statistics.median(ours):.2f} s | {statistics.median(etcd):.2f} s"
            f" | {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) |"
        )


if __name__ == "__main__":
    main()
