"""Runs the server's blocking start code on virtual time.

Each start runs in a thread, and only while the simulation waits for it. The thread yields at each
network call and each durable write, and can be killed at any of these steps.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from jepsen.simulator.operator_errors.join_client import JoinClient
from kvstore.server.bootstrap import (
    datadir,
    first_start,
    flags,
    identity_file,
    join,
    peer_pages,
    self_join,
)
from kvstore.server.config import urls
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.wal.log import Wal
from kvstore.testing.simulation.machines.files import MAP_BYTES, SEGMENT_BYTES

if TYPE_CHECKING:
    from jepsen.simulator.operator_errors.host import Host


STEP_S: Final = 0.002
"""Mean virtual delay before and after each durable write."""
_DURABLE_STEPS: Final = (
    (first_start, "sync_directory"),
    (first_start, "remove_log"),
    (identity_file, "save"),
    (LmdbBackend, "commit"),
    (Wal, "create"),
    (Wal, "append"),
)


class _Killed(BaseException):
    """Unwinds the thread of a process that has died."""


class Start(threading.Thread):
    """The thread that runs a server's blocking startup code, before its event loop begins."""

    def __init__(self, host: Host, kill_at: int) -> None:
        """`kill_at` is the number of the step at which the process is killed; 0 for none."""
        super().__init__(daemon=True)
        self.host = host
        self._steps_left = kill_at
        self._resumed = threading.Semaphore(0)
        self._yielded = threading.Semaphore(0)
        self._killed = False
        self._next: Callable[[], object]
        """The callback to run in the host's event loop when the thread yields."""
        self.start()

    def run(self) -> None:
        host = self.host
        try:
            self._wait_for_resume()
            datadir.require_data_to_force(host.config)
            state, wal = datadir.open_state(host.config)
            self._next = partial(host.begin, flags.apply_flags(host.config, state, wal), wal)
        except _Killed:
            pass
        except flags.REFUSALS as error:
            self._next = partial(host.end, str(error))
        except BaseException as error:
            self._next = partial(host.loop.fail, error)
        self._yielded.release()

    def resume(self) -> None:
        """Let the thread run until it waits or ends."""
        self._resumed.release()
        self._yielded.acquire()
        self.host.aio.enter(self._next)

    def kill(self) -> None:
        self._killed = True
        self._resumed.release()
        self.join()

    def wait[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """From the thread, run a coroutine in the host's event loop and return its result."""
        host = self.host
        tasks = []

        def begin() -> None:
            tasks.append(host.aio.create_task(work()))
            tasks[0].add_done_callback(lambda _: host.later("goes on", self.resume))

        def kill() -> None:
            host.observer.count("start killed at a step")
            host.later("is killed in its start", host.kill)

        self._steps_left -= 1
        self._next = kill if self._steps_left == 0 else begin
        self._yielded.release()
        self._wait_for_resume()
        return tasks[0].result()

    def sleep(self, seconds: float) -> None:
        self.wait(lambda: asyncio.sleep(seconds))

    def _wait_for_resume(self) -> None:
        self._resumed.acquire()
        if self._killed:
            raise _Killed


def _current() -> Start | None:
    thread = threading.current_thread()
    return thread if isinstance(thread, Start) else None


def _start() -> Start:
    start = _current()
    assert start is not None, "only a start may block"
    return start


@contextmanager
def simulated_starts(random: Random) -> Iterator[None]:
    """Patch the start code to use the simulated clock and network, and small files."""
    clock = SimpleNamespace(
        monotonic=lambda: _start().host.loop.now, sleep=lambda seconds: _start().sleep(seconds)
    )
    open_backend = LmdbBackend.__init__
    open_wal = Wal.__init__

    def small_backend(backend: LmdbBackend, path: str, map_size: int = MAP_BYTES) -> None:
        open_backend(backend, path, map_size)
        if start := _current():
            start.host.files.callback(_close, backend)

    def small_wal(wal: Wal, directory: str, lock: int, metadata: bytes, _: int, state: Any) -> None:
        open_wal(wal, directory, lock, metadata, SEGMENT_BYTES, state)
        if start := _current():
            start.host.files.callback(wal.close)

    with ExitStack() as patches:
        for owner, name, value in (
            (identity_file, "draw", lambda: random.getrandbits(64) or 1),
            (peer_pages, "get", _get),
            (self_join, "client_of", lambda settings: JoinClient(_start(), settings.endpoints)),
            (self_join, "time", clock),
            (self_join, "log", SimpleNamespace(warning=_note_warning, info=self_join.log.info)),
            (urls, "_addresses", lambda url: set()),
            (LmdbBackend, "__init__", small_backend),
            (Wal, "__init__", small_wal),
            *((owner, name, _step(getattr(owner, name))) for owner, name in _DURABLE_STEPS),
        ):
            patches.enter_context(patch.object(owner, name, value))
        yield


def _note_warning(text: str, *values: object, **_: object) -> None:
    """Record a warning of the start code, so that the simulated operator can read it."""
    if start := _current():
        start.host.start_warning = text % values


def _close(backend: LmdbBackend) -> None:
    if backend._failure is None:  # else the start code has closed it
        backend.close()


def _get(url: str, path: str, tls: object, timeout_s: float) -> Any:
    host = _start().host
    return _start().wait(lambda: host.hosts.page(host, url, path, timeout_s))


async def fetch_members(host: Host, peer_urls: Sequence[str]) -> join.Remote | None:
    """An asynchronous `join.fetch` for a running member, whose simulated threads cannot block."""
    for url in peer_urls:
        with suppress(OSError):
            page = await host.hosts.page(host, url, "/members", join.BOOTSTRAP_TIMEOUT_S)
            with patch.object(peer_pages, "get", return_value=page):
                return join.fetch([url], join.BOOTSTRAP_TIMEOUT_S)
    return None


def _step[T](durable: Callable[..., T]) -> Callable[..., T]:
    """Wrap a durable write, so that a start can be killed just before or after it."""

    def pause() -> None:
        if start := _current():
            start.sleep(start.host.loop.random.expovariate(1 / STEP_S))

    def step(*arguments: Any, **keywords: Any) -> T:
        pause()
        result = durable(*arguments, **keywords)
        pause()
        return result

    return step
