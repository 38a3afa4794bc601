"""Sends a request to a member, over gRPC or through the JSON gateway, and returns its responses."""

import contextlib
import http.client
import json
import queue
import socket
import threading
import warnings
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import grpc
from google.protobuf import json_format

from jepsen.episodes.outcomes import WRONG_ANSWER, Violation
from kvstore.api.errors import Code, EtcdError, Status
from kvstore.api.rpcs import find_rpc
from kvstore.client import Rpcs
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.members import probes
from kvstore.pb.rpc_pb2 import RangeResponse, SnapshotResponse
from kvstore.server.gateway.routes import ROUTES

CALL_S: Final = 10.0
"""Timeout of a call. It exceeds the server's own."""
_PATHS: Final = {rpc.path: route for route, rpc in reversed(list(ROUTES.items()))}
_WATCH: Final = "Watch/Watch"

# protobuf reads standard base64 with the URL-safe decoder. Python 3.15 gives the right bytes, but
# warns in the middle of a run's output.
warnings.filterwarnings("ignore", ".* in URL-safe Base64", FutureWarning, json_format.__name__)


class Route(NamedTuple):
    """The way of a call: to which member, with which token, and whether as JSON."""

    cluster: Cluster
    member: int
    token: str = ""
    as_json: bool = False

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        return (("token", self.token),) if self.token else ()


def has_json_route(rpc: str) -> bool:
    return find_rpc(rpc).path in _PATHS


def send(route: Route, rpc: str, request: Any) -> Any:
    """Return the response to a request; for a stream of parts, their union. Raises EtcdError."""
    with _as_etcd_errors(), contextlib.ExitStack() as stack:
        if route.as_json:
            connection = probes.http_connection(route.cluster, route.member, CALL_S)
            stack.callback(connection.close)
            responses = _post(connection, route, rpc, request)
        else:
            responses = _call(route, rpc, request, stack)
        if rpc == "Maintenance/Snapshot":
            return SnapshotResponse(blob=b"".join(part.blob for part in responses))
        if rpc == "KV/RangeStream":
            return merge_parts([part.range_response for part in responses])
        for first in responses:
            return first
        # etcd ends an Observe in this way if its own read fails.
        raise EtcdError(Status(Code.UNAVAILABLE, "the stream ended without a response"))


def merge_parts(parts: Sequence[RangeResponse]) -> RangeResponse:
    """Return the union of a RangeStream's parts. Raises `Violation` for a wrong one (RST-03)."""
    merged = RangeResponse()
    for number, part in enumerate(parts, 1):
        has_totals = part.HasField("header") or part.more or part.count
        problem = ""
        if number < len(parts) and has_totals:
            problem = "has a header, more or count, but is not the last"
        elif len(parts) > 1 and not part.kvs:
            problem = "has no key"
        if problem:
            text = f"part {number} of {len(parts)} of a RangeStream {problem}"
            raise Violation(WRONG_ANSWER, text, "KV/RangeStream")
        merged.MergeFrom(part)
    return merged


def _call(route: Route, rpc: str, request: Any, stack: contextlib.ExitStack) -> Iterator[Any]:
    kind = find_rpc(rpc)
    call = Rpcs(route.cluster.channel(route.member))[rpc]
    sent = iter([request]) if kind.client_streaming else request
    received = call(sent, timeout=CALL_S, metadata=route.metadata, wait_for_ready=True)
    if kind.server_streaming:
        stack.callback(received.cancel)
        yield from received
    else:
        yield received


def _post(
    connection: http.client.HTTPConnection, route: Route, rpc: str, request: Any
) -> Iterator[Any]:
    """Yield the responses to a request as JSON (HTP-09 to HTP-13)."""
    kind = find_rpc(rpc)
    body = json_format.MessageToJson(request, preserving_proto_field_name=True, indent=None)
    headers = {"Authorization": route.token} if route.token else {}
    connection.request("POST", _PATHS[kind.path], body, headers)
    reply = connection.getresponse()
    for text in reply if kind.server_streaming else [reply.read()]:
        try:
            fields = json.loads(text)
            error = fields["error"] if isinstance(fields.get("error"), dict) else fields
            if reply.status != http.HTTPStatus.OK or error is not fields:
                code = error.get("grpc_code", error.get("code"))
                raise EtcdError(Status(Code(code), error["message"]))
            result = fields["result"] if kind.server_streaming else fields
            yield json_format.ParseDict(result, kind.response(), ignore_unknown_fields=True)
        except ValueError, KeyError, AttributeError, json_format.ParseError:
            problem = f"HTTP {reply.status} with the body {text[:200]!r}"
            raise EtcdError(Status(Code.INTERNAL, problem)) from None


@contextlib.contextmanager
def _as_etcd_errors() -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        raise EtcdError(Status(Code[error.code().name], error.details() or "")) from None
    except (OSError, http.client.HTTPException) as error:
        raise EtcdError(Status(Code.UNAVAILABLE, f"HTTP: {error!r}")) from None


def get(route: Route, path: str) -> int:
    """Return the HTTP status of a page. Raises EtcdError."""
    connection = probes.http_connection(route.cluster, route.member, CALL_S)
    with _as_etcd_errors(), contextlib.closing(connection):
        connection.request("GET", path)
        return connection.getresponse().status


class WatchStream:
    """An open watch stream. As JSON, it takes only its first request.

    Attributes:
        responses: the messages received, followed by the `Status` that ended the stream.
    """

    def __init__(self, route: Route, first: Any) -> None:
        self.responses: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._call: Any = None
        self._connection: http.client.HTTPConnection | None = None
        if route.as_json:
            self._connection = probes.http_connection(route.cluster, route.member, None)
            received = _post(self._connection, route, _WATCH, first)
        else:
            self.send(first)
            call = Rpcs(route.cluster.channel(route.member))[_WATCH]
            requests = iter(self._requests.get, None)
            received = self._call = call(requests, metadata=route.metadata, wait_for_ready=True)
        threading.Thread(target=self._receive, args=[received], daemon=True).start()

    def _receive(self, received: Iterator[Any]) -> None:
        try:
            with _as_etcd_errors():
                for response in received:
                    self.responses.put(response)
            self.responses.put(Status(Code.UNKNOWN, "the server ended the stream"))
        except EtcdError as error:
            self.responses.put(error.status)
        finally:
            if self._connection is not None:
                self._connection.close()

    def send(self, request: Any) -> None:
        self._requests.put(request)

    def close(self) -> None:
        self._requests.put(None)
        if self._call is not None:
            self._call.cancel()
        if self._connection is not None and (connected := self._connection.sock) is not None:
            with contextlib.suppress(OSError):
                connected.shutdown(socket.SHUT_RDWR)  # ends the read in the other thread
