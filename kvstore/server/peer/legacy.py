"""Decorators that let `PeerTransport` accept the calls of version 0.1.0.

The server does not use these forms. Argument types tell them from the current ones.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any, BinaryIO, Final, TypeVar, cast

from kvstore.server.formats import FIRST_LEVEL
from kvstore.server.peer.snapshots import SnapshotRefused
from raft import Message

Method = TypeVar("Method", bound=Callable[..., Any])

_CHUNK_BYTES: Final = 256 * 1024
_LATER_CALLBACKS: Final[dict[str, Callable[..., object]]] = {
    "connected": lambda peer: None,
    "gone": lambda peer: None,
    "level": lambda: FIRST_LEVEL,
}


class _Handler:
    """A handler of 0.1.0, with defaults for the callbacks that came later."""

    def __init__(self, handler: object) -> None:
        self._handler = handler

    def __getattr__(self, name: str) -> Any:
        return _LATER_CALLBACKS.get(name) or getattr(self._handler, name)


class _FileSource:
    def __init__(self, file: BinaryIO, size: int) -> None:
        self.size = size
        self._file = file
        self._hash = hashlib.sha256()

    def read(self) -> bytes:
        chunk = self._file.read(_CHUNK_BYTES)
        self._hash.update(chunk)
        return chunk

    def digest(self) -> bytes:
        return self._hash.digest()


def accepts_handler(init: Method) -> Method:
    """Also accept ``PeerTransport(handler, cluster_id, member_id, ...)``."""

    @wraps(init)
    def wrapper(self: Any, *args: Any, handler: object = None, **kwargs: Any) -> None:
        if args and not isinstance(args[0], int):
            handler, args = args[0], args[1:]
        init(self, *args, **kwargs)
        if handler is not None:
            self.handler = _Handler(handler)

    return cast(Method, wrapper)


def accepts_path(send: Method) -> Method:
    """Also accept ``send_snapshot(message, path)``.

    That form sends in the background, removes the file, and calls the handler's `snapshot_sent`.
    """

    async def send_file(self: Any, message: Message, path: Path) -> None:
        ok = False
        try:
            with await asyncio.to_thread(lambda: path.open("rb")) as file:
                size = (await asyncio.to_thread(path.stat)).st_size
                ok = await send(self, message, _FileSource(file, size))
        except SnapshotRefused:
            pass  # the receiver logs its reason
        finally:
            path.unlink(missing_ok=True)  # noqa: ASYNC240 - must also run when cancelled
            self.handler.snapshot_sent(message.to, ok)

    @wraps(send)
    def wrapper(self: Any, message: Message, source: object = None, path: object = None) -> Any:
        if isinstance(file := path or source, Path):
            return self.keep(asyncio.ensure_future(send_file(self, message, file)))
        return send(self, message, source)

    return cast(Method, wrapper)


def accepts_no_peer(take: Method) -> Method:
    """Also accept ``take_reply(call_id, status, payload)``, from the member that was called."""

    def from_called(self: Any, call_id: int, status: int, payload: bytes) -> None:
        peer, _ = self._calls.get(call_id, (0, None))
        take(self, peer, call_id, status, payload)

    @wraps(take)
    def wrapper(self: Any, *args: Any, **kwargs: Any) -> None:
        (from_called if len(args) + len(kwargs) == 3 else take)(self, *args, **kwargs)

    return cast(Method, wrapper)
