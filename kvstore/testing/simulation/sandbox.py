"""Gives simulated programs virtual clocks and seeded randomness, and refuses real sockets.

Every replacement first asks whether a program is running in this thread. So pytest, other threads
and the members keep the real functions.
"""

import _thread
import asyncio
import datetime
import gc
import importlib.util
import itertools
import os
import random
import select
import signal
import socket
import subprocess
import sys
import threading
import time
import types
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Final
from unittest import mock

import grpc

from kvstore.client.connection import Connection
from kvstore.client.forks import Forks
from kvstore.client.threads import Threads
from kvstore.system.clock import OWN_TIME, clock_gettime
from kvstore.system.cpython import Function, Wrap, replaced_attribute
from kvstore.testing.simulation import (
    executors,
    fibers,
    files,
    freezes,
    identifiers,
    locks,
    patching,
    runners,
    threads,
)
from kvstore.testing.simulation.channel import Channel
from kvstore.testing.simulation.escapes import refuse
from kvstore.testing.simulation.event_loop import ProgramLoop, Thread, current, running
from kvstore.testing.simulation.patching import inside

__tracebackhide__ = True

EPOCH_S: Final = 1_800_000_000.0
"""The wall clock when a run begins: 15 January 2027."""
_NO_THREADS: Final = "use a task or an executor, or start another process with sim.spawn"
_NO_SOCKETS: Final = "reach the cluster with Client, AsyncClient or aetcd, and fake other services"
_NO_PROCESSES: Final = "start a function with sim.spawn, or test with kvstore chaos"
_NO_TIME_MACHINE: Final = "put its decorator above @simulate, and let time pass with sleep"
_LOOP_SOCKETS: Final = (
    "create_connection",
    "create_server",
    "create_datagram_endpoint",
    "getaddrinfo",
    "create_unix_connection",
    "create_unix_server",
    "getnameinfo",
    "connect_accepted_socket",
    "start_tls",
    "sendfile",
    "add_reader",
    "add_writer",
    "remove_reader",
    "remove_writer",
    *(name for name in vars(asyncio.AbstractEventLoop) if name.startswith("sock_")),
)


def _read_clock(loop: ProgramLoop) -> float:
    """Return the virtual time. A trap may then freeze the process, making the value stale."""
    now = loop.world.now
    if freezes.traps:
        freezes.freeze_point(loop)
    return now


def _clock(start_s: float) -> Wrap:
    """Patch a clock. This inlines `inside`, as clocks are read ten thousand times in a run."""
    return lambda real: (
        lambda: real() if (loop := current()) is None else start_s + _read_clock(loop)
    )


def _clock_ns(start_s: float) -> Wrap:
    return lambda real: (
        lambda: (
            real() if (loop := current()) is None else round((start_s + _read_clock(loop)) * 1e9)
        )
    )


def _pid(real: Function) -> Function:
    return lambda: real() if (loop := current()) is None else loop.pid


def _refusing(what: str, remedy: str) -> Wrap:
    return inside(lambda *_, **__: refuse(what, remedy), in_imports=False)


def _wall_clock() -> float:
    return EPOCH_S + _read_clock(running())


def _read_clock_id(clock: int) -> float:
    return _read_clock(running()) + (EPOCH_S if clock == time.CLOCK_REALTIME else 0.0)


def _sleep(_: Function, seconds: float) -> None:
    if seconds < 0:
        raise ValueError("sleep length must be non-negative")
    if fibers.in_fiber():
        fibers.wait(asyncio.sleep(seconds))
    elif (loop := running()).may_block:
        loop.block(seconds)
    else:
        refuse(*fibers.BLOCKING_WAIT_ERROR)


def _start_thread(_: Function, thread: threading.Thread) -> None:
    """Refuse all threads except anyio's pool workers, which only wait for jobs."""
    if not type(thread).__module__.startswith("anyio."):
        refuse("a thread", _NO_THREADS)
    fibers.start(Thread(running().incarnation, thread.name), thread.run)


def _seed(original: Function, *args: Any, **kwargs: Any) -> None:
    """Supply a deterministic seed where `Random.seed` would use the system's entropy."""
    receiver = args[0]
    seed = args[1] if args[1:] else kwargs.get("a")
    if seed is None:
        original(receiver, running().random_source.getrandbits(128))
    else:
        original(*args, **kwargs)


def _now(_: Function, kind: Any, tz: datetime.tzinfo | None = None) -> Any:
    return kind.fromtimestamp(_wall_clock(), tz)


_DATES: Final[dict[tuple[str, str], Function]] = {
    ("datetime", "now"): _now,
    ("datetime", "utcnow"): lambda _, kind: kind.now(datetime.UTC).replace(tzinfo=None),
    ("date", "today"): lambda _, kind: kind.fromtimestamp(_wall_clock()),
}


def _date_methods() -> Iterator[tuple[type, str, Function]]:
    """Yield each class that defines one of `_DATES`. Under freezegun, its subclasses do too."""
    for (class_name, name), virtual in _DATES.items():
        for owner in getattr(datetime, class_name).__mro__:
            if name in vars(owner):
                yield owner, name, virtual


def _time_functions() -> Iterator[tuple[str, Wrap]]:
    for name in ("time", "monotonic", "perf_counter", "process_time", "thread_time"):
        start_s = EPOCH_S if name == "time" else 0.0
        yield name, _clock(start_s)
        yield f"{name}_ns", _clock_ns(start_s)
    yield "clock_gettime", inside(lambda _, clock: _read_clock_id(clock))
    yield "clock_gettime_ns", inside(lambda _, clock: round(_read_clock_id(clock) * 1e9))
    for name in ("gmtime", "localtime", "ctime"):
        yield name, inside(lambda real, at=None: real(_wall_clock() if at is None else at))
    yield "asctime", inside(lambda real, at=None: real(at or time.localtime()))
    yield "strftime", inside(lambda real, form, at=None: real(form, at or time.localtime()))
    yield "sleep", inside(_sleep, in_imports=False)


def _clocks(builtins: list[types.BuiltinFunctionType]) -> list[tuple[Any, Wrap]]:
    """Return a patch for each version of each function of `time`.

    Under freezegun, the module holds replacements, while `threading` still holds the originals.
    """
    originals = {each.__name__: each for each in builtins if each.__self__ is time}
    patches = []
    for name, wrap in _time_functions():
        visible = getattr(time, name)
        versions = dict.fromkeys((visible, originals.get(name, visible), getattr(OWN_TIME, name)))
        patches += [(version, wrap) for version in versions]
        if name == "clock_gettime":
            patches.append((clock_gettime, wrap))
    return patches


def _functions() -> Iterator[tuple[Any, Wrap]]:
    random_source = inside(
        lambda _, size, flags=0: running().random_source.randbytes(size), in_imports=False
    )
    yield from (
        (getattr(os, name), random_source) for name in ("urandom", "getrandom") if hasattr(os, name)
    )
    yield os.getpid, _pid
    yield signal.signal, inside(lambda *_: signal.SIG_DFL)

    for open_channel in (grpc.aio.insecure_channel, grpc.aio.secure_channel):
        secure = open_channel is grpc.aio.secure_channel
        yield open_channel, inside(partial(_open_channel, secure=secure))
    for open_channel in (grpc.insecure_channel, grpc.secure_channel):
        yield open_channel, _refusing("grpcio's blocking channel", _NO_SOCKETS)
    yield _thread.start_new_thread, _refusing("a thread", _NO_THREADS)
    for name in ("getaddrinfo", "gethostbyname"):
        yield getattr(socket, name), _refusing("looking up a host", _NO_SOCKETS)
    yield select.select, _refusing("select", _NO_SOCKETS)
    for name in ("fork", "system", "posix_spawn", "execv", "execve"):
        yield getattr(os, name), _refusing("another process", _NO_PROCESSES)
    for send in (os.kill, os.killpg, signal.alarm, signal.raise_signal):
        yield send, _refusing("a signal", "use sim.kill or sim.pause")
    yield os._exit, _refusing("os._exit", "use sys.exit")


def _open_channel(_: Function, target: str, *args: Any, secure: bool, **kwargs: Any) -> Channel:
    if secure:
        args = args[1:]  # the credentials
    return Channel(target, *args, **{k: v for k, v in kwargs.items() if k != "credentials"})


def _methods() -> Iterator[tuple[Any, str, Wrap]]:
    yield random.Random, "seed", inside(_seed, in_imports=False)
    yield random, "seed", inside(lambda real, *a, **k: random.Random.seed(real.__self__, *a, **k))
    yield threading.Thread, "start", inside(_start_thread, in_imports=False)
    yield subprocess.Popen, "__init__", _refusing("another process", _NO_PROCESSES)
    for name in ("__init__", "connect", "send", "sendall", "sendto", "recv", "recv_into", "accept"):
        yield socket.socket, name, _refusing("a socket", _NO_SOCKETS)
    for name in _LOOP_SOCKETS:
        yield ProgramLoop, name, _refusing("a socket", _NO_SOCKETS)
    for name in ("subprocess_exec", "subprocess_shell"):
        yield ProgramLoop, name, _refusing("another process", _NO_PROCESSES)
    for name in ("connect_read_pipe", "connect_write_pipe"):
        yield ProgramLoop, name, _refusing("a pipe", "use an asyncio.Queue")
    yield ProgramLoop, "stop", _refusing("stopping the loop of an async function", "return from it")
    # time-machine writes into the same C structures as our patches, which would crash Python.
    if importlib.util.find_spec("_time_machine") is not None:
        refusal = _refusing("starting or stopping time-machine", _NO_TIME_MACHINE)
        module = importlib.import_module("_time_machine")
        for name in ("patch", "unpatch", "patch_if_needed"):  # the last is that of old versions
            if hasattr(module, name):
                yield module, name, refusal
    # Our client sees each simulated pid as a fork, and so opens a connection for each process.
    yield Forks, "require_usable", inside(lambda *_: None)


class Sandbox:
    """The patches of the standard library and grpc, shared by all seeds of one test."""

    def __init__(self, stack: ExitStack) -> None:
        """Install the patches until `stack` is closed."""
        # Find the `Random` instances, clocks and bound date methods that exist, as from imports.
        dates = list(_date_methods())
        preexisting = gc.get_referrers(random.Random, time, *(owner for owner, _, _ in dates))
        builtins = [each for each in preexisting if type(each) is types.BuiltinFunctionType]
        self._generators = _by_name([each for each in preexisting if type(each) is random.Random])
        self._inherited_connections: list[Connection] = []
        for generator in self._generators.values():
            stack.callback(generator.setstate, generator.getstate())
        for bound in builtins:
            if isinstance(kind := bound.__self__, type):
                for (class_name, name), virtual in _DATES.items():
                    if bound.__name__ == name and issubclass(kind, getattr(datetime, class_name)):
                        wrap = inside(partial(_as_method_of, kind, virtual))
                        stack.enter_context(patching.function(bound, wrap))
        for owner, name, virtual in dates:
            replacement = inside(virtual)(partial(_class_method, vars(owner)[name]))
            method: Any = classmethod(patching.named(replacement, owner, name))
            stack.enter_context(replaced_attribute(owner, name, method))
        for target, wrap in (*_clocks(builtins), *_functions()):
            stack.enter_context(patching.function(target, wrap))
        adopt = (Connection, "in_this_process", inside(self._in_this_process))
        for owner, name, wrap in (*_methods(), adopt):
            stack.enter_context(patching.method(owner, name, wrap))
        stack.enter_context(mock.patch.object(Threads, "__new__", _new_runtime))
        for module in (threads, locks, executors, runners, files, identifiers):
            for patch in module.patches():
                stack.enter_context(patch)

    def _in_this_process(self, original: Function, connection: Connection) -> Any:
        if connection.inherited and not connection._in_children:
            self._inherited_connections.append(connection)
        return original(connection)

    @contextmanager
    def seeded(self, seed: int) -> Iterator[None]:
        """Seed all random generators for one run, and clear the run's global state afterwards."""
        for name, generator in self._generators.items():
            generator.seed(f"{seed}/{name}")
        try:
            yield
        finally:
            locks.forget_waiters()
            freezes.traps.clear()
            while self._inherited_connections:
                self._inherited_connections.pop()._in_children.clear()


def _by_name(generators: list[random.Random]) -> dict[str, random.Random]:
    """Key each generator by its global variable's name (stable in a replay), or else by number."""
    names: dict[int, str] = {}
    for module_name, module in sorted(sys.modules.items()):
        for name, value in list(getattr(module, "__dict__", {}).items()):
            if type(value) is random.Random:
                names.setdefault(id(value), f"{module_name}.{name}")
    names[id(random.random.__self__)] = "random"  # type: ignore[attr-defined]
    numbers = map(str, itertools.count())
    return {names.get(id(each)) or next(numbers): each for each in generators}


def _as_method_of(kind: type, virtual: Function, original: Function, *args: Any, **kw: Any) -> Any:
    return virtual(original, kind, *args, **kw)


def _class_method(descriptor: Any, kind: type, *args: Any, **kwargs: Any) -> Any:
    return descriptor.__get__(None, kind)(*args, **kwargs)


def _new_runtime(kind: type) -> object:
    return object.__new__(kind) if current() is None else fibers.Fibers()
