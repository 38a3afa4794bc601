"""One call that a member has reported: its keys, its description, and the filters on it."""

from argparse import ArgumentTypeError
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, NamedTuple

from google.protobuf.message import DecodeError

from kvstore.api import summaries
from kvstore.api.describe import describe
from kvstore.api.errors import Code
from kvstore.api.operations import READS, Operation, Span, Txn
from kvstore.api.rpcs import Rpc, method_names
from kvstore.api.sentences import listed, request_words, result_words
from kvstore.pb import monitor_pb2
from kvstore.text.printable import as_text, printable
from kvstore.text.words import keys_words

MAX_WORDS: Final = 600
"""Most characters for a request, and for an outcome."""
_FINITE_STREAMS: Final = ("RangeStream", "Snapshot")
_STEPS: Final = {monitor_pb2.OPENED: "opens", monitor_pb2.CLOSED: "ends"}
_OPTIONS: Final = ("limit", "count_only", "keys_only", "serializable", "prev_kv")


class Client(NamedTuple):
    """The sender of a call. Its process is known only on this machine."""

    user: str
    address: str
    process: str = ""
    pid: int | str = 0

    def __str__(self) -> str:
        user = f"{self.user}@" if self.user else ""
        process = f" {self.process}[{self.pid}]" if self.process else ""
        return printable(f"{user}{self.address or 'unix'}{process}")


@dataclass
class Call:
    """A row of `monitor_pb2.Calls`. Its messages are parsed only as far as they are needed."""

    member: str
    values: bool
    """Whether the monitor has asked for values."""
    client: Client
    phase: monitor_pb2.Phase
    time: float
    seconds: float
    rpc: Rpc
    code: int
    error: str
    request_data: bytes
    response_data: bytes
    request_bytes: int
    response_bytes: int

    @property
    def failed(self) -> bool:
        """Whether the call has failed. Cancelling is the ordinary way to end a stream."""
        return bool(self.code) and (self.phase, self.code) != (monitor_pb2.CLOSED, Code.CANCELLED)

    @property
    def waited_s(self) -> float:
        """How long the client has waited. The age of a stream such as Watch does not count."""
        is_endless = self.phase == monitor_pb2.CLOSED and self.rpc.name not in _FINITE_STREAMS
        return 0.0 if is_endless else self.seconds

    @cached_property
    def request(self) -> Any:
        try:
            return self.rpc.request.FromString(self.request_data)
        except DecodeError:
            return self.rpc.request()

    @cached_property
    def response(self) -> Any:
        """The response, or None after an error and for a whole stream."""
        has_one = not self.code and self.phase in (monitor_pb2.UNARY, monitor_pb2.REQUEST)
        return self.rpc.response.FromString(self.response_data) if has_one else None

    @cached_property
    def summary(self) -> Operation | Txn | None:
        is_whole = self.values and len(self.request_data) == self.request_bytes
        return summaries.of_request(self.request, values=is_whole) if self.request_data else None

    @property
    def succeeded(self) -> bool | None:
        """Whether the compares of a transaction have held. None for all other calls."""
        return getattr(self.response, "succeeded", None) if type(self.summary) is Txn else None

    def spans(self) -> list[Span]:
        """Return the keys that the request names. Writes come first, and compares last."""
        request = self.request
        if isinstance(summary := self.summary, Txn):
            parts = list(summary.parts(all_branches=True))
            operations = [each for each in parts if isinstance(each, Operation)]
            operations.sort(key=lambda each: each.action in READS)
            compares = [each for txn in parts if isinstance(txn, Txn) for each in txn.compares]
            return [each.span for each in operations] + [each.span for each in compares]
        if summary is not None:
            return [summary.span] if summary.key else []
        if self.rpc.client_streaming and self.watch_request == "create":
            return [Span(request.create_request.key, request.create_request.range_end)]
        return [Span(request.name)] if request.DESCRIPTOR.name == "LeaderRequest" else []

    @property
    def watch_request(self) -> str:
        """The kind of a request on a watch stream: create, cancel or progress. Otherwise empty."""
        if self.request.DESCRIPTOR.name != "WatchRequest":
            return ""
        return str(self.request.WhichOneof("request_union") or "").removesuffix("_request")

    def record(self) -> dict[str, Any]:
        """Return the object of ``-w json``. All its text is safe to print."""
        client = self.client
        return {
            "time": self.time,
            "member": self.member,
            "client": str(client),
            "user": printable(client.user),
            "address": printable(client.address),
            "process": printable(client.process),
            "pid": client.pid or None,
            "method": self.rpc.name,
            "phase": monitor_pb2.Phase.Name(self.phase).lower(),
            "keys": [printable(as_text(span.key)) for span in dict.fromkeys(self.spans())],
            "request": self.request_words(),
            "outcome": self.outcome_words(),
            "code": Code(self.code).name,
            "failed": self.failed,
            "succeeded": self.succeeded,
            "seconds": self.seconds,
            "request_bytes": self.request_bytes,
            "response_bytes": self.response_bytes,
        }

    def request_words(self) -> str:
        request = self.request
        words = [_STEPS.get(self.phase, ""), self.watch_request]
        if self.summary is not None:
            words.append(request_words(self.summary))
            words += [_option(request, name) for name in _OPTIONS]
        elif spans := self.spans():
            words.append(keys_words(*spans[0]))
            watch = request.create_request if self.watch_request else None
            words += [_option(watch, name) for name in ("start_revision", "prev_kv")]
        elif self.rpc.name.startswith("Lease"):
            words += [_lease_words(request), _option(request, "keys")]
        elif not self.watch_request:
            words.append(printable(describe(request)))
        return _short(" ".join(filter(None, words)))

    def outcome_words(self) -> str:
        response = self.response
        details = [printable(self.error)]
        if response is not None and (summary := self.summary) is not None:
            has_written = summaries.complete(summary, response)
            if isinstance(summary, Operation) and getattr(self.request, "keys_only", False):
                summary.pairs = ()  # their values would seem to be empty
            parts = summary.parts(all_branches=False) if isinstance(summary, Txn) else [summary]
            results = [text for each in parts if (text := _result_words(each))]
            details.append(listed(results, len(results)))
            details.append(f"revision {response.header.revision}" if has_written else "")
        elif response is not None and self.rpc.name.startswith("Lease"):
            # A renewal reports an unknown lease with the TTL 0, and LeaseTimeToLive with -1.
            ended_ttl = 0 if self.phase == monitor_pb2.REQUEST else -1
            has_ended = getattr(response, "TTL", None) == ended_ttl
            details.append("the lease has ended" if has_ended else _lease_words(response))
        code = Code(self.code).name
        return _short(f"{code}: {text}") if (text := ", ".join(filter(None, details))) else code


def _result_words(part: Operation | Txn) -> str:
    if isinstance(part, Operation):
        return result_words(part)
    if not part.compares or part.succeeded is None:  # a long response lacks its inner results
        return ""
    return "then" if part.succeeded else "else"


def _lease_words(message: Any) -> str:
    lease = f"lease {message.ID:x}" if getattr(message, "ID", 0) else ""
    ttl = f"for {message.TTL} s" if getattr(message, "TTL", 0) else ""
    return f"{lease} {ttl}".strip()


def _option(message: Any, name: str) -> str:
    value = getattr(message, name, None)
    return "" if not value else name if value is True else f"{name}={value}"


def _short(text: str) -> str:
    return text if len(text) <= MAX_WORDS else f"{text[:MAX_WORDS]}…"


def methods_in(text: str) -> list[str]:
    """Parse a list of methods with commas, in any case."""
    names = {name.lower(): name for name in method_names()}
    try:
        return [names[word] for word in text.lower().replace(",", " ").split()]
    except KeyError as error:
        known = ", ".join(sorted(names.values()))
        raise ArgumentTypeError(
            f"{error} is not a method (a get is a Range); use {known}"
        ) from None


@dataclass(frozen=True, slots=True)
class Filter:
    """Selects the calls that meet all its conditions. `client` is any part of a client's name."""

    prefix: bytes = b""
    methods: frozenset[str] = frozenset()
    client: str = ""
    failed: bool = False
    least_s: float = 0.0

    def selects(self, call: Call) -> bool:
        return (
            (not self.methods or call.rpc.name in self.methods)
            and (not self.failed or call.failed)
            and (not self.least_s or call.waited_s >= self.least_s)
            and self.selects_client(call.client)
            and (not self.prefix or any(map(self.selects_span, call.spans())))
        )

    def selects_client(self, client: Client) -> bool:
        return not self.client or self.client in str(client)

    def selects_span(self, span: Span) -> bool:
        return span.key.startswith(self.prefix) or span.covers(self.prefix)
