"""Make grpcio's blocking calls cancellable in a worker, using grpcio's private API."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache, partial
from typing import Any, Final

import grpc
import grpc._channel

from kvstore.client import green, worker
from kvstore.client.timeouts import CallTimeout

_CANCELLED: Final = grpc.StatusCode.CANCELLED.value
_UNARY: Final = "unary"


class _Cancelling:
    """Wraps a stub's channel, so that the current job can cancel a blocking call.

    grpcio's public API can cancel only futures, and starts a thread for each of them.
    """

    def __init__(self, channel: Any) -> None:
        self._channel = channel

    def __getattr__(self, name: str) -> Any:
        return getattr(self._channel, name)

    def segregated_call(self, *args: Any, **kwargs: Any) -> Any:
        call = self._channel.segregated_call(*args, **kwargs)
        worker.on_cancel(partial(call.cancel, *_CANCELLED), _UNARY)
        return call


def call_unary(stub: Any, request: Any, metadata: Any, timeout_s: float) -> Any:
    """Return the response. Cancelling the current job cancels the call."""
    if worker.CURRENT.job is None:
        if green.in_greenlet():  # futures share one of gevent's threads, and may be abandoned
            return stub.future(request, timeout=CallTimeout(timeout_s), metadata=metadata).result()
        return stub(request, timeout=CallTimeout(timeout_s), metadata=metadata)
    channel = getattr(stub, "_channel", None)
    try:
        if not hasattr(channel, "segregated_call"):  # as behind a tracing library's interceptor
            future = stub.future(request, timeout=CallTimeout(timeout_s), metadata=metadata)
            worker.on_cancel(future.cancel, _UNARY)
            return future.result()
        if not isinstance(channel, _Cancelling):
            stub._channel = _Cancelling(channel)
        return stub(request, timeout=CallTimeout(timeout_s), metadata=metadata)
    finally:
        worker.forget_cancel(_UNARY)


def read_next(call: Any) -> Any:
    """Return a stream's next response, or None at its end."""
    try:
        return next(call, None)
    except grpc._channel._Rendezvous as error:  # copy the error: it is the call, whose methods lock
        failure = grpc._channel._InactiveRpcError(error.with_traceback(None)._state)
    del call  # a traceback would keep its connection open
    raise failure


def without_finalizer(call: Any) -> Any:
    """Keep a stream from cancelling itself when it is freed; `Stream.close` does that.

    Cancelling takes a lock. At the end of the interpreter, a thread that has been stopped for good
    may hold it.
    """
    if isinstance(call, grpc.Call):
        call.__class__ = _subclass_without_finalizer(call.__class__)
    return call


@cache
def _subclass_without_finalizer(kind: type) -> type:
    return type(kind.__name__, (kind,), {"__del__": lambda _: None})


def shielded(call: Any) -> Any:
    """Run the methods of a raw grpcio stream in a worker. An interrupt cancels it."""
    if isinstance(call, grpc._channel._Rendezvous):
        call.__class__ = _shielded_subclass(call.__class__)
    return call


@cache
def _shielded_subclass(kind: Any) -> type:
    def shield(method: Callable[..., Any]) -> Callable[..., Any]:
        def hand_over(call: Any, *args: Any, **kwargs: Any) -> Any:
            def run() -> Any:
                worker.on_cancel(partial(kind.cancel, call), call)
                return method(call, *args, **kwargs)

            return worker.call(run)

        return hand_over

    def finalize(call: Any) -> None:
        if not sys.is_finalizing():
            worker.call_soon(partial(kind.__del__, call))

    names = {"__next__", "next", *grpc.Call.__abstractmethods__, *grpc.Future.__abstractmethods__}
    methods = {name: shield(getattr(kind, name)) for name in names}
    return type(kind.__name__, (kind,), {**methods, "__del__": finalize})
