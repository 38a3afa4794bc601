"""What a reader may assume of one part of a stream (docs/reference/streams.md).

Each test runs on etcd too, and reads both by gRPC and through the JSON gateway.
"""

import hashlib
import itertools
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from google.protobuf.json_format import MessageToDict, ParseDict
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvstore.api.rpcs import find_rpc
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.pb import election_pb2, rpc_pb2
from kvstore.server.watch.history import CATCH_UP_BYTES, CATCH_UP_REVISIONS, SHORT_EVENTS
from tests.harness.client import prefix_end, put_op
from tests.harness.cluster import Cluster
from tests.harness.etcd_programs import etcd_binary
from tests.harness.http_client import LineStream
from tests.harness.locks import Locks
from tests.harness.sampling import around

pytestmark = pytest.mark.medium

ROUTES = {
    "Watch/Watch": "/v3/watch",
    "Lease/LeaseKeepAlive": "/v3/lease/keepalive",
    "Maintenance/Snapshot": "/v3/maintenance/snapshot",
    "v3electionpb.Election/Observe": "/v3/election/observe",
}
FRAGMENT_BYTES = 2 << 20
"""The default --max-request-bytes, plus 512 KiB."""
_numbers = itertools.count()

Open = Callable[..., Iterator[Any]]
"""Takes the name of an RPC and its requests, and returns the responses."""


@pytest.fixture(scope="module", params=["etcd", "kvstore"])
def server(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    program = (etcd_binary("etcd"),) if request.param == "etcd" else PROGRAM
    flags = ["--unsafe-no-fsync", "--experimental-watch-progress-notify-interval=300ms"]
    with Cluster(1, tmp_path_factory.mktemp(request.param), program, flags) as running:
        running.start()
        yield running


@pytest.fixture(scope="module", params=["gRPC", "JSON"])
def open_stream(request: pytest.FixtureRequest, server: Cluster) -> Iterator[Open]:
    """Opens streams. Each closes the one before it."""

    def by_grpc(name: str, *requests: Any) -> Iterator[Any]:
        stack.close()
        is_stream = name in ("Watch/Watch", "Lease/LeaseKeepAlive")
        call = server.client(0).rpcs[name](iter(requests) if is_stream else requests[0], timeout=60)
        stack.callback(call.cancel)
        return iter(call)

    def by_json(name: str, *requests: Any) -> Iterator[Any]:
        stack.close()
        port, bodies = server.members[0].place.client_port, map(MessageToDict, requests)
        lines = stack.enter_context(LineStream(port, ROUTES[name], *bodies))
        return (ParseDict(result, find_rpc(name).response()) for result in lines.results())

    with ExitStack() as stack:
        yield by_grpc if request.param == "gRPC" else by_json


def new_prefix() -> bytes:
    return b"parts%d/" % next(_numbers)


def watch(open_stream: Open, prefix: bytes, **fields: Any) -> tuple[Any, Iterator[Any]]:
    """Watch a prefix. Return the created response, and those that follow it."""
    create = rpc_pb2.WatchCreateRequest(key=prefix, range_end=prefix_end(prefix), **fields)
    responses = open_stream("Watch/Watch", rpc_pb2.WatchRequest(create_request=create))
    created = next(responses)
    assert (created.created, created.canceled, len(created.events)) == (True, False, 0)
    return created, responses


def revisions(response: Any) -> list[int]:
    return [event.kv.mod_revision for event in response.events]


@settings(max_examples=3)
@given(
    changes=around(3, SHORT_EVENTS, CATCH_UP_REVISIONS),
    unrelated=around(1, CATCH_UP_REVISIONS),
    total_bytes=around(1, CATCH_UP_BYTES),
    many_keys=st.booleans(),
)
@example(changes=2, unrelated=300, total_bytes=0, many_keys=True)
@example(changes=4, unrelated=0, total_bytes=3 << 20, many_keys=False)
def test_a_short_backlog_is_one_response_with_the_revision_of_the_store(
    server: Cluster,
    open_stream: Open,
    changes: int,
    unrelated: int,
    total_bytes: int,
    many_keys: bool,
) -> None:
    """WCH-23, WCH-24: APISIX takes a second response with that revision for a restart."""
    client, prefix, value = server.client(0), new_prefix(), bytes(total_bytes // changes)
    for group in range(6 if many_keys else 0):
        client.txn([], [put_op(prefix + b"%d-%d" % (group, n), b"") for n in range(100)])
    written = client.put_many([prefix], value)
    client.put_many([b"unrelated"] * unrelated)
    written += client.put_many([prefix] * (changes - 1), value)
    newest = client.put(b"unrelated", b"").header.revision
    created, responses = watch(open_stream, prefix, start_revision=written[0])
    backlog = next(responses)
    assert revisions(backlog) == sorted(written)
    assert created.header.revision == backlog.header.revision == newest


def test_the_fragments_of_a_response_have_one_header(server: Cluster, open_stream: Open) -> None:
    """WCH-41, WCH-42."""
    client, prefix = server.client(0), new_prefix()
    written = [client.put(prefix, bytes(800_000)).header.revision for _ in range(4)]
    _, responses = watch(open_stream, prefix, start_revision=written[0], fragment=True)
    first, last = next(responses), next(responses)
    assert (first.fragment, last.fragment, first.header) == (True, False, last.header)
    assert revisions(first) + revisions(last) == written
    assert max(first.ByteSize(), last.ByteSize()) < FRAGMENT_BYTES


def test_no_event_follows_a_header_that_covers_it(server: Cluster, open_stream: Open) -> None:
    """WCH-24, WCH-31, WCH-32: with concurrent writers, and up to a progress notification."""
    client, prefix = server.client(0), new_prefix()
    created, responses = watch(open_stream, prefix, progress_notify=True)
    missing, covered = sorted(client.put_many([prefix] * 50)), created.header.revision
    for response in responses:
        assert not (response.created or response.canceled or response.fragment)
        assert response.header.revision >= covered
        covered = response.header.revision
        assert revisions(response) == [revision for revision in missing if revision <= covered]
        del missing[: len(response.events)]
        if not missing and not response.events:
            break
    else:
        pytest.fail("the watch ended before its progress notification")


def test_the_cancellation_by_a_compaction_is_a_response_of_its_own(
    server: Cluster, open_stream: Open
) -> None:
    """WCH-14."""
    client, prefix = server.client(0), new_prefix()
    first, compacted = sorted(client.put_many([prefix] * 2))
    client.compact(compacted, physical=True)
    created, responses = watch(open_stream, prefix, start_revision=first)
    ended = next(responses)
    assert (ended.watch_id, ended.canceled, ended.created) == (created.watch_id, True, False)
    assert (ended.compact_revision, ended.header.revision, revisions(ended)) == (compacted, 0, [])


def test_each_renewal_has_a_response_of_its_own(
    request: pytest.FixtureRequest, server: Cluster, open_stream: Open
) -> None:
    """LSE-05, LSE-06."""
    client = server.client(0)
    ttls = {client.grant(ttl).ID: ttl for ttl in (600, 700)} | {404: 0}
    ids, revision = [*ttls] * 20, client.get(b"x").header.revision
    requests = [rpc_pb2.LeaseKeepAliveRequest(ID=lease) for lease in ids]
    responses = list(open_stream("Lease/LeaseKeepAlive", *requests))
    # When etcd's gateway sends its first response, it discards the requests that it has not read.
    may_discard = request.node.callspec.params == {"server": "etcd", "open_stream": "JSON"}
    assert len(responses) >= (1 if may_discard else len(ids))
    for lease, response in zip(ids[: len(responses)], responses, strict=True):
        assert (lease, ttls[lease]) == (response.ID, response.TTL)
        assert response.header.revision == revision


def test_each_proclamation_has_a_response_with_its_own_revision(
    server: Cluster, open_stream: Open
) -> None:
    """CON-13."""
    client, name = server.client(0), new_prefix()
    locks = Locks(client)
    leader = locks.campaign(name, b"first", client.grant(600).ID).result().leader
    responses = open_stream("v3electionpb.Election/Observe", election_pb2.LeaderRequest(name=name))
    first = next(responses)
    assert (first.kv.value, first.header.revision) == (b"first", leader.rev)
    for value in (b"second", b"third"):
        revision = locks.proclaim(value, leader).result().header.revision
        response = next(responses)
        assert (response.kv.value, response.header.revision) == (value, revision)


def test_each_part_of_a_snapshot_says_how_much_remains(open_stream: Open) -> None:
    """MNT-25, MNT-26: the digest follows the part that says 0."""
    responses = open_stream("Maintenance/Snapshot", rpc_pb2.SnapshotRequest())
    part = next(responses)
    digest = hashlib.sha256(part.blob)
    while remaining := part.remaining_bytes:
        part = next(responses)
        assert 0 < len(part.blob) == remaining - part.remaining_bytes <= 32 << 10
        digest.update(part.blob)
    last = next(responses)
    assert (last.blob, last.remaining_bytes) == (digest.digest(), 0)
