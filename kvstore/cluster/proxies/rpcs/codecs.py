"""Reads and writes the messages and errors of one call, in gRPC's form or in the gateway's JSON.

Nothing here refuses input. The proxy forwards what it cannot read, and the member validates it.
"""

import contextlib
import json
from abc import ABC, abstractmethod
from typing import Any, Final
from urllib.parse import unquote

from google.protobuf.message import DecodeError

from kvstore.api.errors import Code, Status
from kvstore.api.rpcs import Rpc, find_rpc
from kvstore.cluster.proxies.rpcs.streams import End, Head, Part
from kvstore.server.gateway import json_in, json_out
from kvstore.server.gateway.json_stream import Splitter, TooLong
from kvstore.server.gateway.routes import find_route
from kvstore.server.gateway.status import HTTP_STATUS, error_body, error_headers, error_line

OK: Final = Status(Code.OK, "")
_PREFIX_BYTES: Final = 5
_JSON_BYTES: Final = 64 * 1024 * 1024
"""The longest JSON request that is parsed. Longer ones are forwarded unread."""


class Codec(ABC):
    """Encodes and decodes the messages of one call."""

    def __init__(self, rpc: Rpc) -> None:
        self.rpc = rpc
        self.unsplit = bytearray()
        """The bytes of an incomplete response."""

    @abstractmethod
    def requests(self, part: bytes | End) -> list[Any]:
        """Return the requests that the next part of the client's body completes."""

    @abstractmethod
    def split(self, data: bytes) -> list[bytes]:
        """Return the responses, with their framing, that the next bytes of a stream complete."""

    @abstractmethod
    def response(self, framed: bytes) -> Any:
        """Decode a framed response. Return None if it cannot be decoded."""

    @abstractmethod
    def frame(self, response: Any) -> bytes:
        """Encode a message, with the framing of a streamed response."""

    @abstractmethod
    def status(self, head: Head, body: bytes, end: End) -> Status:
        """Return a call's outcome. `body` is the last response."""

    @abstractmethod
    def error(self, status: Status, *, after_head: bool) -> list[Part]:
        """Return the parts that end a call with an error."""


def codec_for(head: Head) -> Codec | None:
    """Return the codec of a request, or None if it is not a call of etcd's API."""
    path = head.get(b":path").decode(errors="replace")
    if head.get(b":method") != b"POST":
        return None
    if head.get(b"content-type").startswith(b"application/grpc"):
        with contextlib.suppress(KeyError):
            return _Grpc(find_rpc(path[1:]))
    rpc = find_route(path.partition("?")[0])
    return _Json(rpc) if rpc is not None else None


class _Grpc(Codec):
    def __init__(self, rpc: Rpc) -> None:
        super().__init__(rpc)
        self._request = bytearray()

    def requests(self, part: bytes | End) -> list[Any]:
        framed = _split_grpc(self._request, part) if isinstance(part, bytes) else []
        messages = [_parse_grpc(self.rpc.request, each) for each in framed]
        return [message for message in messages if message is not None]

    def split(self, data: bytes) -> list[bytes]:
        return _split_grpc(self.unsplit, data)

    def response(self, framed: bytes) -> Any:
        return _parse_grpc(self.rpc.response, framed)

    def frame(self, response: Any) -> bytes:
        data: bytes = response.SerializeToString()
        return len(data).to_bytes(_PREFIX_BYTES) + data

    def status(self, head: Head, body: bytes, end: End) -> Status:
        fields = Head([*end.trailers, *head.fields])
        message = unquote(fields.get(b"grpc-message"))
        return Status(_code(fields.get(b"grpc-status")), message)

    def error(self, status: Status, *, after_head: bool) -> list[Part]:
        trailers = [
            (b"grpc-status", b"%d" % status.code),
            (b"grpc-message", status.message.encode()),
        ]
        if after_head:
            return [End(trailers)]
        return [
            Head([(b":status", b"200"), (b"content-type", b"application/grpc"), *trailers], True)
        ]


def _split_grpc(buffer: bytearray, data: bytes) -> list[bytes]:
    buffer += data
    found = []
    while len(buffer) >= (end := _PREFIX_BYTES + int.from_bytes(buffer[1:_PREFIX_BYTES])):
        found.append(bytes(buffer[:end]))
        del buffer[:end]
    return found


def _parse_grpc(kind: Any, framed: bytes) -> Any:
    with contextlib.suppress(DecodeError):
        if framed.startswith(b"\0"):  # not compressed
            return kind.FromString(framed[_PREFIX_BYTES:])
    return None


class _Json(Codec):
    def __init__(self, rpc: Rpc) -> None:
        super().__init__(rpc)
        self._splitter: Splitter | None = Splitter(_JSON_BYTES)
        self._empty = True

    def requests(self, part: bytes | End) -> list[Any]:
        if isinstance(part, End):  # the gateway takes an empty body for an empty message
            return [self.rpc.request()] if self._empty and not self.rpc.client_streaming else []
        self._empty &= not part.strip()
        found = []
        try:
            if self._splitter is not None:
                self._splitter.feed(part)
            while self._splitter is not None and (text := self._splitter.next()) is not None:
                found.append(json_in.decode(self.rpc.request, text))
                if not self.rpc.client_streaming:
                    self._splitter = None
        except ValueError, TooLong:
            self._splitter = None
        return found

    def split(self, data: bytes) -> list[bytes]:
        self.unsplit += data
        if b"\n" not in data:
            return []
        *lines, self.unsplit = self.unsplit.split(b"\n")
        return [bytes(line) + b"\n" for line in lines]

    def response(self, framed: bytes) -> Any:
        with contextlib.suppress(ValueError, KeyError, TypeError):
            value = json_in.parse(framed.decode())
            value = dict(value)["result"] if self.rpc.server_streaming else value
            return json_in.reader(self.rpc.response).read(value)
        return None

    def frame(self, response: Any) -> bytes:
        return b'{"result":%s}\n' % json_out.encode(response).encode()

    def status(self, head: Head, body: bytes, end: End) -> Status:
        if head.get(b":status") == b"200" and not body.startswith(b'{"error"'):
            return OK
        with contextlib.suppress(ValueError, KeyError, AttributeError):
            error = json.loads(body)
            error = error["error"] if isinstance(error.get("error"), dict) else error
            return Status(_code(error.get("code") or error["grpc_code"]), str(error["message"]))
        return http_status(head)

    def error(self, status: Status, *, after_head: bool) -> list[Part]:
        body = (error_line if self.rpc.server_streaming else error_body)(status).encode()
        fields = [(b":status", b"%d" % HTTP_STATUS[status.code]), *error_headers(status)]
        if not self.rpc.server_streaming:
            fields.append((b"content-length", b"%d" % len(body)))
        return [body, End()] if after_head else [Head(fields), body, End()]


def http_status(head: Head) -> Status:
    status = head.get(b":status").decode(errors="replace")
    return OK if status < "400" else Status(Code.UNKNOWN, f"HTTP {status}")


def _code(number: bytes | int) -> Code:
    try:
        return Code(int(number))
    except ValueError:
        return Code.UNKNOWN
