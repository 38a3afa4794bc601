"""One simulated run: its members, its proxy, and the user's functions as processes."""

import asyncio
import inspect
import itertools
import math
import traceback
from collections import deque
from collections.abc import Callable, Generator
from contextvars import Context, copy_context
from typing import Any, Final

from kvstore.cluster.proxies.rpcs.activity import Activity
from kvstore.cluster.recording.recorder import Recorder
from kvstore.cluster.recording.run import Exit, Line
from kvstore.testing.simulation import executors, fibers
from kvstore.testing.simulation.event_loop import ProgramLoop, running
from kvstore.testing.simulation.invariants import Invariants
from kvstore.testing.simulation.machines.aio import succeed
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.members import Members
from kvstore.testing.simulation.relay import Link, Proxy, Sender

FIRST_PID: Final = 5_000_000
"""The first simulated pid. It exceeds real pids, so a client made at import time sees a fork."""
MAX_LINES: Final = 10_000
LINE_CHARACTERS: Final = 4096
START_S: Final = 0.005
"""The maximum random delay before a new process begins to run."""


class World:
    """The members, the proxy and the processes. Times count from when the members serve.

    Attributes:
        culprit: the process in which the run has failed, if it has failed in one.
    """

    def __init__(self, seed: int) -> None:
        self.loop = Loop(seed)
        self.loops: list[ProgramLoop] = []
        self._pids = itertools.count(FIRST_PID)
        self.processes: dict[str, Process] = {}
        self.culprit: Process | None = None
        self._began = 0.0
        self.recorder = Recorder(lambda: self.now_ns)
        self.activity = Activity()
        self.proxy = Proxy(self.new_loop("proxy"))
        self.proxy.follow(self.recorder, self.activity)
        self.members = Members(self.loop, self.recorder.now, self.proxy.changed)
        self.invariants = Invariants(self.members.contents, self.loop.fail)
        self.members.on_revision = self.invariants.evaluate

    def start(self) -> None:
        self.members.start()
        self._began = self.loop.now

    @property
    def now_ns(self) -> int:
        return round((self.loop.now - self._began) * 1e9)

    def new_loop(self, name: str, *, may_block: bool = False, pid: int = 0) -> ProgramLoop:
        """Return an event loop, by default with the next pid."""
        loop = ProgramLoop(self.loop, name, pid or next(self._pids), may_block=may_block)  # type: ignore[abstract]
        self.loops.append(loop)
        return loop

    def fail(self, error: BaseException, process: Process) -> None:
        """End the run, unless it has failed already."""
        self.loop.fail(error)
        if self.culprit is None and self.loop.failure is error:
            self.culprit = process

    def close(self) -> None:
        """Close all tasks, so that nothing is left for the garbage collector to run."""
        for loop in self.loops:
            loop.kill()
        for loop in reversed(self.loops):
            loop.close_tasks()
        self.members.close()


class Process:
    """A spawned function, across its restarts. Awaiting it returns the function's result.

    It can be paused, killed, started again and cut off.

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
                result = self.function()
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
