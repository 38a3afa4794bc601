"""The loads of the JSON API: ``make bench ARGS=--json-api``."""

import itertools
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from kvstore.cluster.credentials.security import User, enable_auth
from kvstore.pb import rpc_pb2
from tests.bench import posts
from tests.bench.loads import PREFIX, Load, Work
from tests.bench.posts import b64, post
from tests.bench.workloads import KEYS, VALUE, BenchFailed, fill
from tests.harness.client import prefix_end
from tests.harness.cluster import Cluster

CLIENTS = 32
WRITERS = 4
LISTED_KEYS = 200_000
LEASE = 7
LOGIN = {"name": "app", "password": "secret"}

_ALL = {"key": b64(PREFIX), "range_end": b64(prefix_end(PREFIX))}
_EVENT = b'"kv":'

Messages = Callable[[int], dict[str, Any]]
"""Returns the request with a given number."""


def _get(number: int) -> dict[str, Any]:
    return {"key": b64(PREFIX + b"%08d" % number)}


def _put(number: int) -> dict[str, Any]:
    return {**_get(number), "value": b64(VALUE)}


def _compare_and_put(number: int) -> dict[str, Any]:
    compare = {**_put(number), "target": "VALUE", "result": "EQUAL"}
    return {"compare": [compare], "success": [{"request_put": _put(number)}]}


def _requests(path: str, messages: Messages, count: int, token: str = "") -> Iterator[bytes]:
    distinct = [post(path, messages(number), token) for number in range(min(count, KEYS))]
    return itertools.islice(itertools.cycle(distinct), count)


def _calls(
    clients: int, path: str, messages: Messages, expected: bytes, cluster: Cluster, count: int
) -> Work:
    requests = _requests(path, messages, count)
    return Work(count, posts.time_calls(cluster.endpoints, clients, requests, expected))


def _list(cluster: Cluster, count: int) -> Work:
    expected = b'"count":"%d"' % LISTED_KEYS
    work = _calls(1, "kv/range", lambda _: _ALL, expected, cluster, count)
    return Work(count * LISTED_KEYS, work.seconds)


def _gets_of_a_user(cluster: Cluster, count: int) -> Work:
    token = cluster.client(0).call("Auth/Authenticate", rpc_pb2.AuthenticateRequest(**LOGIN)).token
    requests = _requests("kv/range", _get, count, token)
    return Work(count, posts.time_calls(cluster.endpoints, CLIENTS, requests, b'"value"'))


def _watch(watchers: int, cluster: Cluster, puts: int, *, websocket: bool) -> Work:
    """Put keys, and wait until every watcher has received every put."""
    requests = _requests("kv/put", _put, puts)
    with (
        posts.connections(cluster.endpoints, watchers) as watching,
        posts.connections(cluster.endpoints, WRITERS) as writing,
    ):
        for connection in watching:
            connection.watch(_ALL, websocket=websocket)
        readers = {connection: _event_counter(puts) for connection in watching}
        begin = time.perf_counter()
        posts.run(readers | posts.callers(writing, requests, b'"revision"'))
        return Work(puts * watchers, time.perf_counter() - begin)


def _event_counter(missing: int) -> Callable[[posts.Connection], bool]:
    """Return a reader of a watch. It counts events without parsing them."""
    tail = b""

    def read(connection: posts.Connection) -> bool:
        nonlocal missing, tail
        data = tail + connection.receive()
        missing -= data.count(_EVENT)
        tail = data[1 - len(_EVENT) :]
        if b'"canceled"' in data:
            raise BenchFailed(f"a watch was cancelled: {data[-1000:]!r}")
        return missing > 0

    return read


def _fill(cluster: Cluster) -> None:
    fill(cluster, PREFIX, KEYS)


def _grant(cluster: Cluster) -> None:
    cluster.client(0).call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=600))


def _add_user(cluster: Cluster) -> None:
    _fill(cluster)
    users = {"root": User("root"), LOGIN["name"]: User(LOGIN["password"], read=[PREFIX])}
    enable_auth(cluster.client(0).call, users)


def _load(title: str, requests: int, run: Any, prepare: Any = None) -> Load:
    return Load(title, requests, run, prepare, needs_program=False, speaks_tls=True)


def _unary(clients: int, path: str, messages: Messages, expected: bytes) -> Any:
    return partial(_calls, clients, path, messages, expected)


LOADS: dict[str, Load] = {
    "json-get-1": _load(
        "JSON: one client gets keys", 3_000, _unary(1, "kv/range", _get, b'"value"'), _fill
    ),
    "json-put-1": _load("JSON: one client puts", 1_500, _unary(1, "kv/put", _put, b'"revision"')),
    "json-get": _load(
        f"JSON: {CLIENTS} clients get keys",
        10_000,
        _unary(CLIENTS, "kv/range", _get, b'"value"'),
        _fill,
    ),
    "json-put": _load(
        f"JSON: {CLIENTS} clients put", 6_000, _unary(CLIENTS, "kv/put", _put, b'"revision"')
    ),
    "json-txn": _load(
        f"JSON: {CLIENTS} clients compare and put",
        6_000,
        _unary(CLIENTS, "kv/txn", _compare_and_put, b'"succeeded":true'),
        _fill,
    ),
    "json-grant": _load(
        f"JSON: {CLIENTS} clients grant leases",
        6_000,
        _unary(CLIENTS, "lease/grant", lambda _: {"TTL": 600}, b'"TTL":"600"'),
    ),
    "json-renew": _load(
        f"JSON: {CLIENTS} clients renew a lease",
        6_000,
        _unary(CLIENTS, "lease/keepalive", lambda _: {"ID": LEASE}, b'"TTL":"600"'),
        _grant,
    ),
    "json-list": _load(
        f"JSON: one client lists {LISTED_KEYS:,} small keys (figures are per key)",
        2,
        _list,
        partial(fill, prefix=PREFIX, keys=LISTED_KEYS, value=b"v" * 16, per_txn=125),
    ),
    "json-user": _load(
        f"JSON: {CLIENTS} clients get keys, as a user", 6_000, _gets_of_a_user, _add_user
    ),
    "json-login": _load(
        "JSON: four clients log in",
        12,
        _unary(4, "auth/authenticate", lambda _: LOGIN, b'"token"'),
        _add_user,
    ),
    "json-watch": _load(
        "JSON: 50 watchers receive every put", 300, partial(_watch, 50, websocket=False)
    ),
    "json-websocket": _load(
        "JSON: 50 websockets receive every put", 300, partial(_watch, 50, websocket=True)
    ),
}
