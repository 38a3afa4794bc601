"""The public surface of a version: names, signatures, flags, make targets and routes.

``python -m tests.upgrade.surface`` writes `surface.txt` from the releases in `releases.tsv`.
Each release's section lists only what earlier sections lack.

A release promises all its flags, targets and routes. It promises a new Python name only if that is
in the ``__all__`` of one of `PUBLIC_MODULES`, or listed in `offered.txt`.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection
from itertools import groupby
from pathlib import Path

import grpc

from kvstore.pb import election_pb2, health_pb2, lock_pb2, rpc_pb2
from kvstore.server.gateway.routes import ROUTES
from kvstore.testing import Cluster
from tests.upgrade.exports import PACKAGES
from tests.upgrade.versions import RELEASES, Version, unpack

RECORD = Path(__file__).with_name("surface.txt")
OFFERED = Path(__file__).with_name("offered.txt")
PUBLIC_MODULES = {"raft", "kvstore.client", "kvstore.testing"}
"""Only these may gain exported names."""
WAIT_S = 120.0
PAGES = (
    "/",
    "/health",
    "/version",
    "/metrics",
    "/debug/vars",
    "/members",
    "/livez",
    "/readyz",
    "/livez/serializable_read",
    "/readyz/serializable_read",
    "/readyz/linearizable_read",
    "/readyz/data_corruption",
    "/readyz/non_learner",
)
MALFORMED = b"\xff"
"""Neither JSON nor protobuf, so a route that exists refuses it and changes nothing."""

Surface = set[tuple[str, str]]
"""Pairs of an owner (such as a module, class or command) and an item that it offers."""


def measure(version: Version, folder: Path, earlier: Iterable[Surface]) -> Surface:
    """Return what a version has. Its routes are those that a running member answers."""
    trails = sorted({owner for surface in earlier for owner, _ in surface if ">" in owner})
    printed = subprocess.check_output(
        [version.python, Path(__file__).with_name("exports.py"), version.tree, *trails],
        env={**os.environ, **version.environment},
        timeout=WAIT_S,
    )
    found = {(owner, item) for owner, items in json.loads(printed).items() for item in items}
    makefile = (version.tree / "Makefile").read_text()
    found.update(("make", target) for target in re.findall(r"(?m)^([a-z][\w-]*):", makefile))
    with Cluster(1, folder, links=False) as cluster:
        version.give_to(cluster.members[0])
        cluster.start()
        found.update(_http_routes(cluster), _grpc_routes(cluster))
    return found


def _http_routes(cluster: Cluster) -> Iterator[tuple[str, str]]:
    place = cluster.members[0].place

    def exists(port: int, method: str, path: str, body: bytes | None = None) -> bool:
        with closing(HTTPConnection(place.host, port, timeout=WAIT_S)) as connection:
            connection.request(method, path, body, {"Accept": "text/html"})
            with connection.getresponse() as answer:
                return answer.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.METHOD_NOT_ALLOWED)

    for owner, port in (("GET", place.client_port), ("peer GET", place.peer_port)):
        yield from ((owner, path) for path in PAGES if exists(port, "GET", path))
    for prefix in ("/v3/", "/v3beta/"):
        for path in (route.removeprefix("/v3/") for route in ROUTES):
            if exists(place.client_port, "POST", prefix + path, MALFORMED):
                yield f"POST {prefix}", path


def _grpc_routes(cluster: Cluster) -> Iterator[tuple[str, str]]:
    for module in (rpc_pb2, lock_pb2, election_pb2, health_pb2):
        for service in module.DESCRIPTOR.services_by_name.values():
            for method in service.methods:
                call = cluster.channel(0).unary_unary(f"/{service.full_name}/{method.name}")
                if call.future(MALFORMED, WAIT_S).code() is not grpc.StatusCode.UNIMPLEMENTED:
                    yield f"gRPC {service.full_name}", method.name


def accepts(new: str, old: str) -> bool:
    """Return whether each call that fits the parameters `old` means the same with `new`."""
    (new_order, new_all), (old_order, old_all) = _parameters(new), _parameters(old)
    required = {p for p in new_all if not p.endswith("=") and not p.startswith("*")}
    return (
        new_order[: len(old_order)] == old_order
        and all(p in new_all or f"{p}=" in new_all for p in old_all)
        and required <= old_all
    )


def _parameters(text: str) -> tuple[list[str], set[str]]:
    """Return the names of the positional parameters, and all parameters as they are written."""
    return re.findall(r"\w+", text.partition("*")[0]), set(re.findall(r"\**\w+=?", text))


def broken(old: Surface, new: Surface) -> set[str]:
    """Return the items of `old` that `new` lacks or that take other arguments now."""
    offered = defaultdict(list)  # a trail may lead to several types
    for owner, item in new:
        offered[owner, item.partition("(")[0]].append(item.partition("(")[2])
    found = set()
    for owner, item in old:
        name, _, before = item.partition("(")
        if not any(not before or (now and accepts(now, before)) for now in offered[owner, name]):
            found.add(f"{owner}: {name}")
    return found


def recorded() -> dict[str, Surface]:
    """Return what each release added, according to `surface.txt`."""
    releases: dict[str, Surface] = {}
    for section in RECORD.read_text().replace("\n    ", " ").split("\n## ")[1:]:
        release, *lines = section.splitlines()
        releases[release] = _pairs(lines)
    return releases


def listed() -> Surface:
    """Return the names in `offered.txt`."""
    return _pairs(line for line in OFFERED.read_text().splitlines() if not line.startswith("#"))


def _pairs(lines: Iterable[str]) -> Surface:
    rows = (line.split(": ") for line in lines if line)
    return {(owner, item) for owner, items in rows for item in items.split()}


def without_signatures(surface: Surface) -> Surface:
    return {(owner, item.partition("(")[0]) for owner, item in surface}


def promised(found: Surface, offered: Surface) -> Surface:
    """Return the part of `found` that a release promises, given the names that are `offered`."""
    names = without_signatures(offered)

    def is_promised(owner: str, item: str) -> bool:
        is_python = owner.partition(".")[0] in PACKAGES  # not a command such as "kvstore put"
        return not is_python or owner in PUBLIC_MODULES or (owner, item.partition("(")[0]) in names

    return {pair for pair in found if is_promised(*pair)}


def record() -> None:
    """Write `surface.txt`. What it has already stays."""
    lines = ["# Written by `python -m tests.upgrade.surface`. In a signature, = marks a default."]
    lines += ["# A>b is the type that A.b returns or holds, and f> is the type that f returns."]
    wrapper = textwrap.TextWrapper(
        100, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False
    )
    sections = recorded()
    for release in RELEASES:
        if release not in sections:
            offered = listed().union(*sections.values())
            with tempfile.TemporaryDirectory() as folder:
                version = unpack(release, Path(folder, "tree"))
                found = measure(version, Path(folder, "run"), [offered])
            kept = promised(found, offered)
            sections[release] = kept.difference(*sections.values())
            for owner, name in sorted(without_signatures(found - kept)):
                print(f"Not promised, because {OFFERED.name} lacks it: {owner}: {name}")
        lines += ["", f"## {release}"]
        for owner, pairs in groupby(sorted(sections[release]), key=lambda pair: pair[0]):
            lines += wrapper.wrap(f"{owner}: {' '.join(item for _, item in pairs)}")
    RECORD.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    record()
