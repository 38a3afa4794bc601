"""Lets tests written for `Client` drive an `AsyncClient`, whose loop runs in another thread."""

import asyncio
import contextlib
import inspect
import threading

DONE = object()


@contextlib.contextmanager
def running_loop():
    """Yield a loop. A task that fails unnoticed fails the test."""
    loop, problems = asyncio.new_event_loop(), []
    loop.set_exception_handler(lambda _, context: problems.append(context))
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield loop
    finally:
        asyncio.run_coroutine_threadsafe(loop.shutdown_asyncgens(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
    # On a busy machine, grpcio's poller can still meet a cancelled call of an earlier test's loop.
    for problem in problems:
        assert "PollerCompletionQueue" in problem["message"], problem
        assert str(problem["exception"]) == "Event loop is closed", problem


class Bridge:
    """Calls an object's methods on the loop, and waits for them."""

    def __init__(self, target, loop):
        self._target, self._loop = target, loop

    def _wrap(self, value):
        is_async = type(value).__name__.lower().startswith("async")
        return type(self)(value, self._loop) if is_async else value

    def _call(self, method, /, *args, **kwargs):
        async def call():
            result = method(*args, **kwargs)
            return await result if inspect.isawaitable(result) else result

        return self._wrap(self._wait(call()))

    def _wait(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def __getattr__(self, name):
        value = getattr(self._target, name)
        if callable(value):
            return lambda *args, **kwargs: self._call(value, *args, **kwargs)
        return self._wrap(value)

    def __enter__(self):
        return self._call(self._target.__aenter__)

    def __exit__(self, *error):
        self._call(self._target.__aexit__, *error)

    def __iter__(self):
        return self

    def __next__(self):
        if (item := self._call(anext, self._target, DONE)) is DONE:
            raise StopIteration
        return item

    def __getitem__(self, key):
        return self._target[key]

    def __contains__(self, key):
        return key in self._target

    def __eq__(self, other):
        return self._target == other

    def __index__(self):
        return self._target.__index__()
