"""The answers that a correct server gives, computed once more from the reference history."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from jepsen.checkers.model import Model
from jepsen.sim.checks import Checks
from kvstore.pb import rpc_pb2
from kvstore.testing.world.loop import Violation


class Reference(Model):
    """The model, on the state of the reference history at a revision, `before`."""

    def __init__(self, checks: Checks, before: int) -> None:
        super().__init__(checks, before, before + 1)
        self._checks = checks

    def expect_written(self) -> None:
        """Raise Violation unless the history has all of it, and nothing else, in one revision."""
        revision = self._revision
        [(_, events)] = self._checks.events_between(revision, revision + 1)
        happened = [event[:2] for event in events]
        written = {key: self._checks.value_at(key, revision) for key in self.written}
        if happened != self.events or written != self.written:
            raise Violation(
                f"the write acknowledged at {revision} is not there whole: {happened} {written}"
                f" and not {self.events} {self.written}"
            )


def puts(request: Any) -> Iterator[rpc_pb2.PutRequest]:
    """All puts of a request, those of both branches of a transaction."""
    if isinstance(request, rpc_pb2.PutRequest):
        yield request
    elif isinstance(request, rpc_pb2.TxnRequest):
        for op in (*request.success, *request.failure):
            yield from puts(getattr(op, op.WhichOneof("request") or ""))


def changes(response: Any) -> bool:
    """Whether a response is that of a write: the revision in its header is its own."""
    if isinstance(response, rpc_pb2.TxnResponse):
        return any(map(changes, _parts(response)))
    if isinstance(response, rpc_pb2.DeleteRangeResponse):
        return response.deleted > 0
    return isinstance(response, rpc_pb2.PutResponse)


def strip(response: Any) -> None:
    """Leave out the headers: their revisions are judged apart from the rest (GEN-04)."""
    response.ClearField("header")
    if isinstance(response, rpc_pb2.TxnResponse):
        for part in _parts(response):
            strip(part)


def _parts(response: rpc_pb2.TxnResponse) -> Iterator[Any]:
    return (getattr(op, op.WhichOneof("response") or "") for op in response.responses)
