"""The runtime of `Client`, in which every wait blocks."""

import contextlib
import math
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import grpc

from kvstore.client import collector, green, worker, worker_pool
from kvstore.client.calls import read_next
from kvstore.client.errors import INHERITED, Closed
from kvstore.client.forks import FORKS
from kvstore.client.intercepted import start_stream
from kvstore.client.runtime import Condition, Metadata, OnAbort, Work, log_failure, run, usable
from kvstore.client.unary import call_unary
from kvstore.system.clock import monotonic


class _ThreadCondition:
    """Unlike `threading.Condition`, it has no lock that an interrupt could leave held."""

    def __init__(self) -> None:
        self._waiters: set[threading.Lock] = set()

    def notify(self) -> None:
        for waiter in self._waiters.copy():
            with contextlib.suppress(RuntimeError):  # it is woken already
                waiter.release()

    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None) -> bool:
        pid = os.getpid()
        if green.blocks_greenlets():
            return green.poll(predicate, timeout_s)
        deadline = math.inf if timeout_s is None else monotonic() + timeout_s
        is_programs = green.must_delegate()
        waiter = threading.Lock()
        waiter.acquire()
        try:
            self._waiters.add(waiter)
            worker.on_cancel(self.notify)
            while not (holds := bool(predicate())) and (left_s := deadline - monotonic()) > 0:
                worker.raise_if_cancelled()
                if is_programs and pid != os.getpid():  # a signal handler has forked
                    raise Closed(f"this call cannot go on: {INHERITED}")
                step_s = worker.interrupt_s() if is_programs else threading.TIMEOUT_MAX
                waiter.acquire(timeout=min(left_s, step_s))
            return holds
        finally:
            self._waiters.discard(waiter)
            worker.forget_cancel(self.notify)


class Threads:
    """The runtime of `Client`."""

    api: Any = grpc

    def __init__(self) -> None:
        self._threads: set[green.Joinable | None] = set()
        self._closed = False
        self._pid = os.getpid()
        self._may_start_threads = FORKS.is_usable()
        """After a fork without Python's hooks, starting a thread can hang. `prepare` raises."""

    def condition(self) -> Condition:
        return _ThreadCondition()

    def metadata(self, *pairs: tuple[str, str]) -> Metadata:
        return pairs

    def prepare(self) -> None:
        green.cooperate()
        FORKS.require_usable()

    def shield[T](
        self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any
    ) -> Awaitable[T]:
        if self._may_start_threads and green.must_delegate():
            return self._in_worker(function, args)
        return function(*args)

    async def _in_worker[T](self, function: Callable[..., Coroutine[Any, Any, T]], args: Any) -> T:
        return worker.Job(lambda: run(function(*args))).result()

    async def finish(self, close: Work) -> None:
        if not self._has_background():
            await close()
        elif collector.is_running():
            self.abandon(close)
        else:
            try:
                await self.shield(close)
            except BaseException:
                self._abandon(close).acquire(timeout=worker.ENDING_S)
                raise
            if self._closed:
                worker_pool.stop(worker.ENDING_S)

    def abandon(self, close: Work) -> None:
        if self._has_background():
            self._abandon(close)

    def _abandon(self, close: Work) -> threading.Lock:
        """Return a lock that is released when the work has ended."""
        ended = threading.Lock()
        ended.acquire()

        def main() -> None:
            try:
                run(log_failure(close))
            finally:
                ended.release()

        try:
            green.spawn(main)
        except RuntimeError as error:
            if not green.is_out_of_threads(error):
                raise
            main()
        return ended

    def _has_background(self) -> bool:
        is_inherited = self._pid != os.getpid()  # then closing only forgets, and calls nothing
        return self._may_start_threads and not is_inherited and not sys.is_finalizing()

    def call(self, function: Callable[[], None]) -> None:
        worker.call_soon(function)

    def why_aborted(self) -> str:
        return ""

    def is_paused(self) -> bool:
        return False

    def start(self, task: Coroutine[Any, Any, None]) -> None:
        if green.under_gevent() and not green.in_greenlet():  # its greenlets may never run
            return run(task)
        try:
            self._spawn(task, None)
        except RuntimeError:  # no thread can start
            run(task)

    def discard(self, channel: Any, then: Callable[[], None]) -> None:
        async def close() -> None:
            try:
                _close_channel(channel)
            finally:
                then()

        self.start(close())  # closing waits for grpcio's thread, which may be this one

    def spawn(self, task: Coroutine[Any, Any, None], on_abort: OnAbort | None = None) -> None:
        try:
            self._spawn(task, on_abort)
        except RuntimeError as error:
            if green.is_out_of_threads(error):
                task.close()  # or Python would warn that it was never awaited
            raise

    def _spawn(self, task: Coroutine[Any, Any, None], on_abort: OnAbort | None) -> None:
        def main() -> None:
            self._threads.add(thread := green.current())
            try:
                with green.in_background():
                    run(task)
            except BaseException as error:  # as from an interceptor, or from `gevent.killall`
                if on_abort is not None:
                    on_abort(f"{error!r} has ended its thread; open it again")
                raise
            finally:
                self._threads.discard(thread)

        green.spawn(main)

    def requests(self) -> tuple[Callable[[Any], None], Any]:
        pending = green.new_queue()
        return pending.put, iter(pending.get, None)

    async def unary(self, stub: Any, request: Any, metadata: Metadata, timeout_s: float) -> Any:
        try:
            return usable(call_unary(stub, request, metadata, timeout_s))
        except ValueError as error:
            if "closed" not in str(error):
                raise
            raise Closed("the client is closed") from None

    def stream(self, begin: Callable[[], Any]) -> Any:
        return start_stream(begin)

    def cancel(self, call: Any) -> None:
        call.cancel()

    async def read(self, call: Any) -> Any:
        return read_next(call)

    async def close(self, channels: list[Any]) -> None:
        self._closed = True
        for channel in channels:
            _close_channel(channel)
        if not sys.is_finalizing():
            for thread in filter(None, self._threads.copy() - {green.current()}):
                thread.join(worker.ENDING_S)  # bounded: it may need a lock that our caller holds


def _close_channel(channel: Any) -> None:
    # Closing waits for grpcio's thread, which the end of the interpreter has stopped for good.
    if not sys.is_finalizing():
        channel.close()
