"""A user's function as a process: it can be paused, killed, started again and cut off."""

from __future__ import annotations

import asyncio
import inspect
import math
import traceback
from collections import deque
from collections.abc import Callable, Generator
from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Any, Final

from kvstore.cluster.recording.run import Exit, Line
from kvstore.testing.simulation import executors, fibers
from kvstore.testing.simulation.event_loop import ProgramLoop, running
from kvstore.testing.simulation.machines.aio import succeed
from kvstore.testing.simulation.relay import Link, Sender

if TYPE_CHECKING:
    from kvstore.testing.simulation.world import World

MAX_LINES: Final = 10_000
LINE_CHARACTERS: Final = 4096
START_S: Final = 0.005
"""The maximum random delay before a new process begins to run."""


class Process:
    """A spawned function, across its restarts. Awaiting it returns the function's result.

    Attributes:
        running: it has been started, and has neither ended nor been killed.
        pauses: the number of pauses in force.
        on_stack: it is frozen in the middle of a coroutine, where it cannot be killed without
            running its code.
    """

    def __init__(
        self, world: World, name: str, function: Callable[[], Any], *, is_test: bool = False
    ) -> None:
        self.name = name
        self.running = False
        self.finished = False
        self.output: deque[Line] = deque(maxlen=MAX_LINES)
        self.exits: list[Exit] = []
        self.result: Any = None
        self._world = world
        self.function = function
        self.is_test = is_test
        self._calls: dict[Sender, Link] = {}
        self.pauses = self._cuts = 0
        self._paused_at = 0.0
        self.on_stack = False
        self._held: deque[Callable[[], None]] = deque()
        self._partial_lines = {False: "", True: ""}
        self._waiting: list[Callable[[], None]] = []
        self.loop: ProgramLoop

    def __await__(self) -> Generator[Any, None, Any]:
        if not self.finished:
            loop = running()
            ended = loop.create_future()
            self._waiting.append(lambda: loop.deliver(lambda: succeed(ended, None)))
            yield from ended
        return self.result

    def start(self) -> None:
        self.loop = loop = self._world.new_loop(self.name, may_block=self.is_test)
        loop.owner = self
        self.running = True
        self.finished = False
        self.pauses = 0
        loop.call_later(
            loop.random_source.uniform(0.0, START_S),
            lambda: loop.create_task(self._run(loop)),
            context=copy_context() if self.is_test else Context(),
        )

    async def _run(self, loop: ProgramLoop) -> None:
        __tracebackhide__ = True
        try:
            try:
                result = await self._call(loop)
                how = "returned"
            except SystemExit as end:
                if end.code:
                    raise
                result = None
                how = "exited with code 0"
            if not loop.dead and not self.is_test:
                await executors.finish_jobs(loop)
        except GeneratorExit, KeyboardInterrupt:
            raise
        except BaseException as error:
            if not loop.dead:
                self.fail(error)
        else:
            if not loop.dead:
                self.result = result
                self._finish(how)

    async def _call(self, loop: ProgramLoop) -> Any:
        __tracebackhide__ = True
        if is_async(self.function):
            return await self.function()
        ended = loop.create_future()

        def main() -> None:
            __tracebackhide__ = True
            try:
                if asyncio.isfuture(result := self.function()):  # such as asyncio.gather()'s
                    result = result.get_loop().run_until_complete(result)
            except BaseException as error:
                ended.set_exception(error)
            else:
                ended.set_result(result)

        fibers.start(loop.incarnation.main_thread, main)
        result = await ended
        return await result if inspect.isawaitable(result) else result

    def fail(self, error: BaseException) -> None:
        """End the run with an error of this process, unless that is an exit with code 0."""
        if isinstance(error, SystemExit) and not error.code:
            return self._finish("exited with code 0")
        if isinstance(error, SystemExit | asyncio.CancelledError):
            how = (
                f"exited with {error.code!r}" if isinstance(error, SystemExit) else "was cancelled"
            )
            error = AssertionError(f"{self.name} {how}").with_traceback(error.__traceback__)
        return self._world.fail(error, self)

    def _finish(self, how: str) -> None:
        if (error := self.loop.unretrieved_error()) is not None:
            return self.fail(error)
        self._end(how)
        self.finished = True
        while self._waiting:
            self._waiting.pop(0)()
        return None

    def blame(self, error: BaseException) -> None:
        """Record the error that has ended the run."""
        text = traceback.format_exception_only(error)[0].strip().partition("\n")[0]
        raised_at = self._world.now_ns - round(self.loop.incarnation.failures.age_s(error) * 1e9)
        self.exits.append(Exit(raised_at, f"failed with {text}", failed=True))
        self.exits.sort(key=lambda end: end.time)

    def kill(self, how: str = "was killed") -> None:
        """Kill the current incarnation immediately. Requests already sent still arrive."""
        incarnation = self.loop.incarnation
        if self.pauses:
            incarnation.failures.paused_s += self._world.loop.now - self._paused_at
        if (error := incarnation.failures.unretrieved_error(killed=True)) is not None:
            self._world.fail(error, self)
        incarnation.killed = True
        self._end(how)

    def _end(self, how: str) -> None:
        self.running = False
        self.loop.kill()
        self.loop.incarnation.exit()
        self.exits.append(Exit(self._world.now_ns, how))
        self._held.clear()
        for call in list(self._calls):
            self._world.proxy.loop.deliver(call.abandon)
        self._world.proxy.forget(self.name)

    def crash(self) -> Callable[[], None]:
        """Kill the process; return the function that starts it again."""
        self.kill()
        return self.start

    def pause(self) -> Callable[[], None]:
        """Freeze the present incarnation; return the function that undoes this pause."""
        loop = self.loop
        if not self.pauses:
            self._paused_at = loop.world.now
        self.pauses += 1
        loop.state.paused_until = math.inf

        def resume() -> None:
            if not loop.dead:
                self.pauses -= 1
                if not self.pauses:
                    loop.incarnation.failures.paused_s += loop.world.now - self._paused_at
                    loop.world.resume(loop.state)

        return resume

    def cut(self) -> Callable[[], None]:
        """Hold back the process's traffic, like a partition; return a function that reconnects."""
        self._cuts += 1

        def reconnect() -> None:
            self._cuts -= 1
            while self._held and not self._cuts:
                self._held.popleft()()

        return reconnect

    def _transmit(self, deliver: Callable[[], None]) -> None:
        if self._cuts:
            self._held.append(deliver)
        else:
            deliver()

    def dial(self, target: str) -> Link:
        """Return a new connection from the running incarnation to the member at `target`."""
        node = self._world.members.at(target)
        return Link(self._world.proxy, running(), node, self._transmit, self._calls)

    def write(self, text: str, *, stderr: bool) -> None:
        *lines, rest = (self._partial_lines[stderr] + text).split("\n")
        self._partial_lines[stderr] = rest[:LINE_CHARACTERS]
        now = self._world.now_ns
        self.output.extend(Line(now, line[:LINE_CHARACTERS], stderr) for line in lines)


def is_async(function: Callable[..., Any]) -> bool:
    """Return whether a function, a partial one or an object's `__call__` is async."""
    inner = getattr(function, "func", function)
    return inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(type(inner).__call__)
