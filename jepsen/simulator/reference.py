"""Computes the responses of a correct server from the reference history."""

from collections.abc import Iterator
from typing import Any

from jepsen.model.kv import Model
from jepsen.simulator.checks import Checks
from kvstore.pb import rpc_pb2
from kvstore.testing.simulation.machines.loop import Violation


class Reference(Model):
    """The KV model, applied to the reference history's state at the revision `before`."""

    def __init__(self, checks: Checks, before: int) -> None:
        super().__init__(checks, before, before + 1)
        self._checks = checks

    def expect_written(self) -> None:
        """Raise Violation unless the next revision has exactly the model's writes."""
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
    """Yield all puts of a request, from both branches of a transaction."""
    if isinstance(request, rpc_pb2.PutRequest):
        yield request
    elif isinstance(request, rpc_pb2.TxnRequest):
        for op in (*request.success, *request.failure):
            yield from puts(getattr(op, op.WhichOneof("request") or ""))


def has_written(response: Any) -> bool:
    """Return whether the request changed the store, and so created the header's revision."""
    if isinstance(response, rpc_pb2.TxnResponse):
        return any(map(has_written, _parts(response)))
    if isinstance(response, rpc_pb2.DeleteRangeResponse):
        return response.deleted > 0
    return isinstance(response, rpc_pb2.PutResponse)


def strip_headers(response: Any) -> None:
    """Remove the headers, whose revisions are checked separately (GEN-04)."""
    response.ClearField("header")
    if isinstance(response, rpc_pb2.TxnResponse):
        for part in _parts(response):
            strip_headers(part)


def _parts(response: rpc_pb2.TxnResponse) -> Iterator[Any]:
    return (getattr(op, op.WhichOneof("response") or "") for op in response.responses)
