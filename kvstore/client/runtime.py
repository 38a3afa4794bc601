"""The operations that differ between threads and asyncio.

The client's logic is written once, as coroutines that wait only through a `Runtime`. On `Threads`
every wait blocks instead of suspending, so `run` finishes such a coroutine without an event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from typing import Any, Final, Protocol, TypeVar

import grpc

from kvstore.client import green, timeouts, worker
from kvstore.client.calls import call_unary, read_next
from kvstore.client.errors import Closed, Unavailable
from kvstore.client.forks import FORKS
from kvstore.client.intercepted import is_intercepted, read_to_end, start_stream
from kvstore.client.timeouts import CallTimeout
from kvstore.system.clock import monotonic

T = TypeVar("T")
Metadata = Iterable[tuple[str, str]]

CLOSING_S: Final = 0.01
"""How long `close` sleeps so that grpc.aio can finish its cancelled calls. It offers no way to wait
for them, and logs an error if their loop has ended by then."""


class Condition(Protocol):
    """Lets tasks wait for a change of state."""

    def notify(self) -> None:
        """Make all waiters check their predicates. Call it after the change."""

    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None) -> bool:
        """Wait until the predicate holds. Return False on timeout."""


class Runtime(Protocol):
    """How the client makes RPCs, runs background tasks and waits."""

    api: Any
    """Either `grpc` or `grpc.aio`."""

    def metadata(self, *pairs: tuple[str, str]) -> Metadata:
        """Return metadata in the form that grpcio need not convert for each call."""

    def interruptible(self) -> bool:
        """Return whether a signal handler can run in the middle of this thread's calls."""

    def prepare(self) -> None:
        """Get ready to open a channel. Raises RuntimeError where grpcio cannot work."""

    def shield(self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        """Call a function out of reach of signal handlers, as any use of grpcio or a lock must."""

    def call(self, function: Callable[[], None]) -> None:
        """Call a function immediately if this thread may, or else schedule it in the right one."""

    def condition(self) -> Condition: ...

    def spawn(self, task: Coroutine[Any, Any, None]) -> None:
        """Run a task in the background. It must end once the client is closed."""

    def start(self, task: Coroutine[Any, Any, None]) -> None:
        """Like `spawn`, for a short task, which runs inline if no thread can be started."""

    def requests(self) -> tuple[Callable[[Any], None], Any]:
        """Return a function that sends a request (None ends), and the iterator for grpcio."""

    async def unary(self, stub: Any, request: Any, metadata: Metadata, timeout_s: float) -> Any: ...

    def stream(self, begin: Callable[[], Any]) -> Any:
        """Call a stream's stub, and return the call, which can be cancelled."""

    def cancel(self, call: Any) -> None:
        """Cancel a stream that will not be read again."""

    async def read(self, call: Any) -> Any:
        """Return a stream's next response, or None at its end."""

    def discard(self, channel: Any, then: Callable[[], None]) -> None:
        """Close a channel without waiting, and call `then` once it is closed."""

    async def close(self, channels: list[Any]) -> None:
        """Close the channels and wait for the background tasks."""


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Finish a coroutine that waits only through `Threads`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a blocking call tried to use the event loop")


class _ThreadCondition:
    """Unlike `threading.Condition`, it holds no lock that Ctrl-C could leave in a wrong state."""

    def __init__(self) -> None:
        self._waiters: set[threading.Lock] = set()

    def notify(self) -> None:
        for waiter in self._waiters.copy():
            with contextlib.suppress(RuntimeError):  # it is woken already
                waiter.release()

    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None) -> bool:
        if green.blocks_greenlets():
            return green.poll(predicate, timeout_s)
        deadline = math.inf if timeout_s is None else monotonic() + timeout_s
        in_main = threading.current_thread() is threading.main_thread()
        step_s = worker.SIGNAL_S if in_main else threading.TIMEOUT_MAX
        waiter = threading.Lock()
        waiter.acquire()
        try:
            self._waiters.add(waiter)
            worker.on_cancel(self.notify)
            while not (holds := bool(predicate())) and (left_s := deadline - monotonic()) > 0:
                worker.raise_if_cancelled()
                waiter.acquire(timeout=min(left_s, step_s))
            return holds
        finally:
            self._waiters.discard(waiter)


class Threads:
    """The runtime of `Client`."""

    api: Any = grpc

    def __init__(self) -> None:
        self._threads: set[green.Joinable] = set()
        self._closed = False

    def condition(self) -> Condition:
        return _ThreadCondition()

    def metadata(self, *pairs: tuple[str, str]) -> Metadata:
        return pairs

    def interruptible(self) -> bool:
        return green.interruptible()

    def prepare(self) -> None:
        green.cooperate()
        FORKS.require_usable()

    def shield(self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        return self._in_worker(function, args) if green.interruptible() else function(*args)

    async def _in_worker(self, function: Callable[..., Coroutine[Any, Any, T]], args: Any) -> T:
        return worker.Job(lambda: run(function(*args)), self._is_open).result()

    def call(self, function: Callable[[], None]) -> None:
        if green.interruptible():
            worker.Job(function, self._is_open).start()
        else:
            function()

    def _is_open(self) -> bool:
        return not self._closed

    def start(self, task: Coroutine[Any, Any, None]) -> None:
        if green.under_gevent() and not green.in_greenlet():  # its greenlets may never run
            return run(task)
        try:
            self.spawn(task)
        except RuntimeError:  # as in an atexit handler of Python 3.12
            run(task)

    def discard(self, channel: Any, then: Callable[[], None]) -> None:
        async def close() -> None:
            try:
                channel.close()
            finally:
                then()

        self.start(close())  # closing waits for grpcio's thread, which may be this one

    def spawn(self, task: Coroutine[Any, Any, None]) -> None:
        def main() -> None:
            self._threads.add(thread := green.current())
            try:
                run(task)
            finally:
                self._threads.discard(thread)

        green.spawn(main)

    def requests(self) -> tuple[Callable[[Any], None], Any]:
        pending = green.new_queue()
        return pending.put, iter(pending.get, None)

    async def unary(self, stub: Any, request: Any, metadata: Metadata, timeout_s: float) -> Any:
        try:
            return _usable(call_unary(stub, request, metadata, timeout_s))
        except ValueError as error:
            if "closed" not in str(error):
                raise
            raise Closed("the client is closed") from None

    def stream(self, begin: Callable[[], Any]) -> Any:
        return start_stream(begin, self._is_open)

    def cancel(self, call: Any) -> None:
        call.cancel()

    async def read(self, call: Any) -> Any:
        return read_next(call)

    async def close(self, channels: list[Any]) -> None:
        self._closed = True
        for channel in channels:
            channel.close()
        for thread in self._threads.copy() - {green.current()}:
            thread.join(worker.ENDING_S)  # bounded: it may need a lock that our caller holds
        worker.stop()


class _TaskCondition:
    def __init__(self) -> None:
        self._changed = asyncio.Event()

    def notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None) -> bool:
        with contextlib.suppress(TimeoutError):
            async with timeouts.timeout(timeout_s):
                while not predicate():
                    await self._changed.wait()
                return True
        return bool(predicate())


class Tasks:
    """The runtime of `AsyncClient`."""

    api: Any = grpc.aio

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None

    def condition(self) -> Condition:
        return _TaskCondition()

    def metadata(self, *pairs: tuple[str, str]) -> Metadata:
        metadata: Metadata = grpc.aio.Metadata(*pairs)
        return metadata

    def interruptible(self) -> bool:
        return False

    def prepare(self) -> None:
        green.require_real_threads()
        FORKS.require_usable()
        self._require_own_loop()

    def _require_own_loop(self) -> None:
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            if self._loop is not None:
                raise RuntimeError("an AsyncClient belongs to the event loop of its first call")
            self._loop = loop

    def shield(self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any) -> Awaitable[T]:
        return function(*args)

    def call(self, function: Callable[[], None]) -> None:
        loop = self._loop
        if loop is not None and loop.is_running() and loop is not asyncio._get_running_loop():
            loop.call_soon_threadsafe(function)
        else:
            with contextlib.suppress(RuntimeError):  # the loop has ended
                function()

    def discard(self, channel: Any, then: Callable[[], None]) -> None:
        with contextlib.suppress(RuntimeError):  # the loop has ended
            run(channel.close())  # without a grace period, it never suspends
        then()

    def spawn(self, task: Coroutine[Any, Any, None]) -> None:
        started = asyncio.create_task(task, name="kvstore.client")
        self._tasks.add(started)
        started.add_done_callback(self._tasks.discard)

    start = spawn

    def requests(self) -> tuple[Callable[[Any], None], Any]:
        pending: asyncio.Queue[Any] = asyncio.Queue()

        async def drain() -> AsyncIterator[Any]:
            while (request := await pending.get()) is not None:
                yield request

        return pending.put_nowait, drain()

    async def unary(self, stub: Any, request: Any, metadata: Metadata, timeout_s: float) -> Any:
        self._require_own_loop()
        try:
            return _usable(await stub(request, timeout=CallTimeout(timeout_s), metadata=metadata))
        except (asyncio.CancelledError, grpc.RpcError) as error:
            failure = _detached(error)
        raise failure

    def stream(self, begin: Callable[[], Any]) -> Any:
        return begin()

    def cancel(self, call: Any) -> None:
        call.cancel()
        if is_intercepted(call) and asyncio._get_running_loop() is not None:
            self.spawn(read_to_end(call))

    async def read(self, call: Any) -> Any:
        try:
            response = await call.read()
            return None if response is grpc.aio.EOF else response
        except StopAsyncIteration:  # how older grpcio ends a stream that has interceptors
            return None
        except (asyncio.CancelledError, grpc.RpcError) as error:
            failure = _detached(error)
        del call
        raise failure

    async def close(self, channels: list[Any]) -> None:
        for channel in channels:
            await channel.close()
        if self._tasks:
            await asyncio.wait(self._tasks)
        if channels:
            await timeouts.sleep(CLOSING_S)


def _usable(response: T | None) -> T:
    """Raise for the None that grpcio returns in place of a missing or undecodable response."""
    if response is None:
        raise Unavailable("the response is missing or malformed", grpc.StatusCode.INTERNAL)
    return response


def _detached(error: BaseException) -> BaseException:
    """Return the error of a grpc.aio call without its traceback.

    The traceback refers to the call, and would keep the connection of a closed channel open.
    """
    task = asyncio.current_task()
    if isinstance(error, asyncio.CancelledError) and task is not None and not task.cancelling():
        return Unavailable("the call was cancelled", grpc.StatusCode.CANCELLED)  # not the task
    error.__context__ = None
    return error.with_traceback(None)
