"""Patches the server's blocking start code, so that a `Start` can run it on virtual time.

The start then yields at each network call and each durable write, and can be killed at any of these
steps.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import patch

from jepsen.simulator.operator_errors.host import Start
from jepsen.simulator.operator_errors.join_client import JoinClient
from kvstore.server.bootstrap import (
    first_start,
    identity_file,
    peer_pages,
    self_join,
)
from kvstore.server.config import urls
from kvstore.server.storage.backend.lmdb import LmdbBackend
from kvstore.server.storage.wal.log import Wal
from kvstore.testing.simulation.machines.files import MAP_BYTES, SEGMENT_BYTES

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
