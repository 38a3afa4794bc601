"""A synchronous etcd client over grpcio, for any etcd v3 server.

    with Client("127.0.0.1:2379,127.0.0.1:22379") as etcd:
        etcd.put(b"greeting", b"hello")
        print(etcd.get(b"greeting").kvs[0].value)

`Client` fails over between the members of a cluster. It never repeats a write whose outcome is
unknown. Tests and fault injection must see every answer of one member unaltered: they use `Rpcs` on
their own channel, synchronous or asyncio.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Any, Final, Self, TypeVar

import grpc

from kvstore.errors import NOT_SUPPORTED_FOR_LEARNER
from kvstore.pb import health_pb2, rpc_pb2
from kvstore.rpcs import find_rpc

T = TypeVar("T")

TIMEOUT_S: Final = 5.0
"""Time allowed for one request: the default of etcdctl's --command-timeout."""
DIAL_TIMEOUT_S: Final = 2.0
"""Time allowed for one connection attempt, and for retries while no endpoint accepts one."""
PAUSE_S: Final = 0.05
"""Pause after all endpoints have failed, before they are tried again."""
FOREVER_S: Final = float("inf")

OPTIONS: Final[Sequence[tuple[str, int]]] = (
    ("grpc.enable_retries", 0),  # gRPC would repeat writes as well
    ("grpc.enable_http_proxy", 0),
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 5000),  # in truth, the time allowed for one attempt
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.use_local_subchannel_pool", 1),  # no connection or back-off shared between channels
)
"""Options for channels that reconnect quickly and leave retries to the caller."""
_CONNECT_TIMEOUT: Final = "grpc.min_reconnect_backoff_ms"
"""Despite its name, this option limits how long one connection attempt may take."""

_READS: Final = frozenset(
    {"KV/Range", "Lease/LeaseTimeToLive", "Lease/LeaseLeases", "Cluster/MemberList"}
)
"""Safe to repeat on another member. (``Maintenance/Status`` is not: it describes one member.)"""
_NEVER_SENT: Final = ("failed to connect to all addresses", "errors resolving ")
"""How grpcio's error text begins when a request never got a connection."""
_NO_AUTH: Final = "etcdserver: authentication is not enabled"
_NEEDS_LEADER: Final = ("hasleader", "true")
_SILENT: Final = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
"""Codes of calls that no server may have answered."""


class Rpcs(dict[str, Any]):
    """The RPCs on a channel, by name: ``rpcs["KV/Put"](request, timeout=5)``."""

    def __init__(self, channel: Any) -> None:
        super().__init__()
        self._channel = channel

    def __missing__(self, name: str) -> Any:
        rpc = find_rpc(name)
        asked = "stream" if rpc.client_streaming else "unary"
        answered = "stream" if rpc.server_streaming else "unary"
        self[name] = getattr(self._channel, f"{asked}_{answered}")(
            rpc.path,
            request_serializer=rpc.request.SerializeToString,
            response_deserializer=rpc.response.FromString,
        )
        return self[name]


@dataclass(frozen=True, slots=True)
class Tls:
    """Paths of PEM files. Without `cacert`, the system's certificate authorities are trusted."""

    cacert: str = ""
    cert: str = ""
    key: str = ""


def open_channel(
    endpoint: str, tls: Tls | None = None, options: Sequence[tuple[str, int]] = OPTIONS
) -> grpc.Channel:
    """Return a channel to ``host:port``, optionally prefixed with ``http://`` or ``https://``.

    Raises:
        OSError: a file of `tls` cannot be read.
    """
    scheme, _, address = endpoint.rpartition("://")
    if scheme == "https" or (tls and scheme != "http"):
        files = tls or Tls()
        pem = (_read(path) for path in (files.cacert, files.key, files.cert))
        return grpc.secure_channel(address, grpc.ssl_channel_credentials(*pem), options=options)
    return grpc.insecure_channel(address, options=options)


def _read(path: str) -> bytes | None:
    if not path:
        return None
    with open(path, "rb") as file:
        return file.read()


def prefix_end(prefix: bytes) -> bytes:
    """Return the range_end of all keys that start with `prefix` (RNG-06)."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b"\0"


def never_sent(error: grpc.RpcError) -> bool:
    """Return whether a request failed before it had a connection, so that no server has seen it."""
    return str(error.details()).startswith(_NEVER_SENT)


def _unavailable(error: grpc.RpcError) -> bool:
    return error.code() is grpc.StatusCode.UNAVAILABLE


class Client:
    """A client of one cluster, for use by one thread.

    Methods accept further fields of the request by their protobuf names, and return the response.

    Raises (all methods):
        grpc.RpcError: ``details()`` is etcd's text. After UNAVAILABLE or DEADLINE_EXCEEDED a write
            may have taken effect, unless `never_sent`.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str],
        *,
        tls: Tls | None = None,
        user: str = "",
        password: str = "",
        timeout_s: float = TIMEOUT_S,
        dial_timeout_s: float = DIAL_TIMEOUT_S,
        options: Sequence[tuple[str, int]] = (),
    ) -> None:
        """Open channels to `endpoints` (see `open_channel`), a list or a comma-separated string.

        Args:
            options: additional grpcio channel options.

        Raises:
            OSError: a file of `tls` cannot be read.
        """
        words = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        options = (*OPTIONS, (_CONNECT_TIMEOUT, round(dial_timeout_s * 1000)), *options)
        self._channels = [open_channel(word, tls, options) for word in words]
        self._members = [Rpcs(channel) for channel in self._channels]
        self._greeted: set[int] = set()
        self._timeout_s, self._dial_timeout_s = timeout_s, dial_timeout_s
        self._login = rpc_pb2.AuthenticateRequest(name=user, password=password) if user else None
        self._metadata: tuple[tuple[str, str], ...] = ()

    def call(self, name: str, request: Any, timeout_s: float | None = None) -> Any:
        """Call a unary RPC such as ``KV/Txn``."""
        self._authenticate()
        may_repeat = _unavailable if name in _READS else never_sent
        return self._ask(partial(self._unary, name, request, timeout_s), may_repeat)

    def put(self, key: bytes, value: bytes = b"", **fields: Any) -> rpc_pb2.PutResponse:
        """Write one key."""
        request = rpc_pb2.PutRequest(key=key, value=value, **fields)
        response: rpc_pb2.PutResponse = self.call("KV/Put", request)
        return response

    def get(self, key: bytes, **fields: Any) -> rpc_pb2.RangeResponse:
        """Read one key, or a range with ``range_end``."""
        response: rpc_pb2.RangeResponse = self.call(
            "KV/Range", rpc_pb2.RangeRequest(key=key, **fields)
        )
        return response

    def delete(self, key: bytes, **fields: Any) -> rpc_pb2.DeleteRangeResponse:
        """Delete one key, or a range with ``range_end``."""
        request = rpc_pb2.DeleteRangeRequest(key=key, **fields)
        response: rpc_pb2.DeleteRangeResponse = self.call("KV/DeleteRange", request)
        return response

    def watch(self, key: bytes, **fields: Any) -> Iterator[rpc_pb2.WatchResponse]:
        """Yield the responses of a watcher, starting with ``created``, until the server cancels it.

        If the member fails, the watcher continues on another one, or on the same one when it is
        back. No event is lost or duplicated (unless ``fragment`` is set). Only the first connection
        has a time limit.
        """
        self._authenticate()
        create = rpc_pb2.WatchCreateRequest(key=key, **fields)
        patience_s = self._dial_timeout_s
        while True:
            stream, response = self._ask(partial(self._watch, create), _unavailable, patience_s)
            if patience_s != FOREVER_S or response.canceled:
                yield response
            patience_s = FOREVER_S
            create.start_revision = create.start_revision or response.header.revision + 1
            try:
                if response.canceled:
                    return
                for response in stream:
                    yield response
                    if response.canceled:
                        return
                    events = response.events
                    seen = events[-1].kv.mod_revision if events else response.header.revision
                    create.start_revision = max(create.start_revision, seen + 1)
            except grpc.RpcError as error:
                if not _unavailable(error):
                    raise
            finally:
                stream.cancel()

    def snapshot(self) -> Iterator[rpc_pb2.SnapshotResponse]:
        """Yield the parts of a member's snapshot. Only the first has a time limit."""
        self._authenticate()
        first, rest = self._ask(self._snapshot, never_sent)
        yield first
        yield from rest

    def close(self) -> None:
        """Close the channels."""
        for channel in self._channels:
            channel.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def _ask(
        self,
        question: Callable[[Rpcs], T],
        may_repeat: Callable[[grpc.RpcError], bool],
        patience_s: float | None = None,
    ) -> T:
        """Try one member after the other, starting with the one that answered last."""
        end = time.monotonic() + (self._dial_timeout_s if patience_s is None else patience_s)
        while True:
            for _ in self._members:
                member, greeted = self._members[0], False
                try:
                    self._greet(member)
                    greeted = True
                    return question(member)
                except grpc.RpcError as error:
                    self._members.append(self._members.pop(0))
                    self._greeted.discard(id(member))
                    if greeted and not may_repeat(error) and not self._can_skip(error):
                        raise
                    failure = error
            if time.monotonic() > end:
                raise failure
            time.sleep(PAUSE_S)

    def _can_skip(self, error: grpc.RpcError) -> bool:
        """Return whether a learner has refused the request, and another member may serve it."""
        return len(self._members) > 1 and error.details() == NOT_SUPPORTED_FOR_LEARNER.message

    def _greet(self, member: Rpcs) -> None:
        """Check that a member answers, before it gets a request that must not be repeated.

        gRPC's own time-out for connections is not enough: on a busy machine its timer can be lost,
        and a request then waits for a silent endpoint until its own deadline.

        Raises:
            grpc.RpcError: no answer. Nothing else was sent to this member.
        """
        if len(self._members) == 1 or id(member) in self._greeted:
            return
        try:
            member["grpc.health.v1.Health/Check"](
                health_pb2.HealthCheckRequest(), timeout=self._dial_timeout_s
            )
        except grpc.RpcError as error:
            if error.code() in _SILENT:
                raise
        self._greeted.add(id(member))

    def _unary(self, name: str, request: Any, timeout_s: float | None, member: Rpcs) -> Any:
        return member[name](request, timeout=timeout_s or self._timeout_s, metadata=self._metadata)

    def _watch(self, create: Any, member: Rpcs) -> tuple[Any, Any]:
        """Open a stream. Return it and its first response."""
        requests = iter([rpc_pb2.WatchRequest(create_request=create)])
        stream = member["Watch/Watch"](requests, metadata=(*self._metadata, _NEEDS_LEADER))
        return stream, next(stream)

    def _snapshot(self, member: Rpcs) -> tuple[Any, Any]:
        """Begin a snapshot. Return its first part, and the stream."""
        stream = member["Maintenance/Snapshot"](rpc_pb2.SnapshotRequest(), metadata=self._metadata)
        return next(stream), stream

    def _authenticate(self) -> None:
        """Get the user's token before the first request. Without authentication none is needed."""
        if self._login is None:
            return
        ask = partial(self._unary, "Auth/Authenticate", self._login, None)
        try:
            self._metadata = (("token", self._ask(ask, _unavailable).token),)
        except grpc.RpcError as error:
            if error.details() != _NO_AUTH:
                raise
        self._login = None
