"""Reads objects and watch events in JSON and in protobuf, and writes kube-apiserver's errors.

Whatever cannot be read, such as YAML or CBOR, yields empty `Facts`, and passes unchanged.
"""

import contextlib
import json
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from kvstore.cluster.proxies.rpcs.streams import End, Head, Part
from kvstore.cluster.recording.requests import as_number
from kvstore.text.kube.messages import envelope, first_field
from kvstore.text.kube.objects import MAGIC, decode

ERRORS: Final = {
    "409": ("Conflict", "Operation cannot be fulfilled: the object has been modified"),
    "429": ("TooManyRequests", "Too many requests, please try again later."),
    "500": ("InternalError", "Internal error occurred: etcdserver: request timed out"),
    "504": ("Timeout", "Timeout: request did not complete within requested timeout"),
}
"""The reason and the message of each status."""
_LOCK_ANNOTATION: Final = "control-plane.alpha.kubernetes.io/leader"
"""Older elections keep their Lease in this annotation of a ConfigMap or an Endpoints object."""
_UNREADABLE: Final = (ValueError, TypeError, AttributeError, RecursionError, DecodeError)
_LENGTH_BYTES: Final = 4
_DRY_RUN_FIELD: Final = 5
"""The protobuf field number of dryRun in DeleteOptions."""


class Facts(NamedTuple):
    """The fields that the proxy needs from an object, a list or a Status.

    Attributes:
        name: the object's name, or else its generateName.
        partial: more pages of the list follow.
    """

    revision: int = 0
    name: str = ""
    partial: bool = False
    code: int = 0


def facts(body: bytes) -> Facts:
    with contextlib.suppress(*_UNREADABLE):
        return _of_protobuf(body) if body.startswith(MAGIC) else _of_json(json.loads(body))
    return Facts()


def _of_json(fields: Any) -> Facts:
    metadata = fields.get("metadata") or {}
    return Facts(
        as_number(metadata.get("resourceVersion")),
        str(metadata.get("name") or metadata.get("generateName") or ""),
        bool(metadata.get("continue")),
        as_number(fields.get("code")) if fields.get("kind") == "Status" else 0,
    )


def _of_protobuf(body: bytes) -> Facts:
    """The first field of every kind is its ObjectMeta or ListMeta, so no schema is needed."""
    _, kind, fields = envelope(body[len(MAGIC) :])
    metadata = first_field(fields, 1)
    if kind == "Status":
        return Facts(code=as_number(first_field(fields, 6)))
    if kind.endswith("List"):
        revision = as_number(first_field(metadata, 2).decode())
        return Facts(revision, partial=bool(first_field(metadata, 3)))
    name = first_field(metadata, 1) or first_field(metadata, 2)
    return Facts(as_number(first_field(metadata, 6).decode()), name.decode())


def asks_for_dry_run(options: bytes) -> bool | None:
    """Return whether DeleteOptions set dryRun, or None if they are missing or unreadable."""
    with contextlib.suppress(*_UNREADABLE):
        if options.startswith(MAGIC):
            return bool(first_field(envelope(options[len(MAGIC) :])[2], _DRY_RUN_FIELD))
        return bool(json.loads(options).get("dryRun"))
    return None


def lease(resource: str, body: bytes) -> tuple[str, int] | None:
    """Return the holder and the duration of a Lease, or None for another object."""
    annotated = resource in ("configmaps", "endpoints") and _LOCK_ANNOTATION.encode() in body
    stored = decode(b"", body) if annotated or resource == "leases" else None
    if stored is not None and (fields := stored.fields) is not None:
        with contextlib.suppress(KeyError, *_UNREADABLE):
            spec = fields.get("spec", {})
            if annotated:
                spec = json.loads(fields["metadata"]["annotations"][_LOCK_ANNOTATION])
            holder = str(spec.get("holderIdentity") or "")
            return holder, as_number(spec.get("leaseDurationSeconds"))
    return None


class Event(NamedTuple):
    """An event of a watch, with its framing."""

    framed: bytes
    facts: Facts = Facts()

    @property
    def is_bookmark(self) -> bool:
        """Whether the event has a revision, but no object."""
        return bool(self.facts.revision) and not self.facts.name


class Events:
    """Splits the response body of a watch into events.

    Attributes:
        readable: whether the format is known. If not, each received chunk counts as an event.
    """

    def __init__(self, head: Head) -> None:
        kind = head.get(b"content-type")
        self._protobuf = b"protobuf" in kind
        self.readable = self._protobuf or kind.startswith(b"application/json")
        self.unsplit = bytearray()

    def split(self, data: bytes) -> list[Event]:
        """Buffer `data`, and return the events that are now complete."""
        if not self.readable:
            return [Event(data)] if data else []
        searched = len(self.unsplit)
        events = []
        self.unsplit += data
        while size := self._next_size(searched):
            framed = bytes(self.unsplit[:size])
            searched = 0
            del self.unsplit[:size]
            events.append(Event(framed, self._facts(framed)))
        return events

    def _next_size(self, searched: int) -> int:
        if not self._protobuf:
            return self.unsplit.find(b"\n", searched) + 1
        size = _LENGTH_BYTES + int.from_bytes(self.unsplit[:_LENGTH_BYTES])
        return size if size <= len(self.unsplit) else 0

    def _facts(self, framed: bytes) -> Facts:
        with contextlib.suppress(*_UNREADABLE):
            if self._protobuf:
                return facts(first_field(first_field(framed[_LENGTH_BYTES:], 2), 1))
            return _of_json(json.loads(framed).get("object"))
        return Facts()


def error(status: str) -> list[Part]:
    """Return the response with one of `ERRORS`. Clients that ask for protobuf accept JSON too."""
    fields = _status(int(status), *ERRORS[status])
    if status != "429":
        return _response(status, fields)
    return _response(status, fields | {"details": {"retryAfterSeconds": 1}}, (b"retry-after", b"1"))


def expired(asked: int, oldest: int) -> list[Part]:
    """Return the response to a watch whose revision is too old. The error is its only event."""
    status = _status(410, "Expired", f"too old resource version: {asked} ({oldest})")
    return _response("200", {"type": "ERROR", "object": status})


def _status(code: int, reason: str, message: str) -> dict[str, object]:
    failure = {"status": "Failure", "message": message, "reason": reason, "code": code}
    return {"kind": "Status", "apiVersion": "v1", "metadata": {}, **failure}


def _response(status: str, fields: dict[str, object], *more: tuple[bytes, bytes]) -> list[Part]:
    body = json.dumps(fields).encode() + b"\n"
    headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
    return [Head([(b":status", status.encode()), *headers, *more]), body, End()]
