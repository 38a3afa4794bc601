"""The Unix socket in a data directory through which other commands reach ``kvstore local``.

The server greets with an empty line. Then the client sends a `Request` and gets a `Response`, each
as one line of JSON. Before the response, a repair sends its progress and its questions (`Caller`).

A socket's address holds about 100 bytes, so both ends briefly change into a directory with a longer
path. They must do that before they start any thread.

Some file systems, such as WSL's /mnt/c, cannot hold a socket or keep it private. Then it is in a
private directory in /tmp. Both ends compute that path: a file that named it could be forged.
"""

import contextlib
import json
import os
import select
import socket
import socketserver
import stat
import threading
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final

from kvstore.system.unix_socket import peer_pid

SOCKET_FILE: Final = "fault.sock"
FALLBACK_ROOT: Final = Path("/tmp")
"""Parent of the fallback sockets. It is not TMPDIR, which may differ between two shells."""
MAX_ADDRESS_BYTES: Final = 100
GREETING_S: Final = 30.0
_POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Request:
    """A request to the cluster. `name` is a fault's, or one that `faults` or `control` handles."""

    name: str
    arguments: list[Any] = field(default_factory=list)
    keywords: dict[str, Any] = field(default_factory=dict)
    for_s: float | None = None
    root_password: str = ""


@dataclass(frozen=True, slots=True)
class Response:
    """Text for the user. The request has failed if there is an `error`."""

    output: str = ""
    error: str = ""


NO_RESPONSE: Final = Response(error="the cluster stopped before it answered")


class Caller:
    """The client of a request that is under way. The request goes on if the client has left."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection

    def say(self, text: str) -> None:
        self._send({"progress": text})

    def confirm(self, question: str, is_cancelled: Callable[[], bool]) -> bool:
        self._send({"question": question})
        while not is_cancelled():
            if select.select([self._connection], [], [], _POLL_S)[0]:
                with contextlib.suppress(ConnectionError):
                    return self._connection.recv(1) == b"y"
                break
        return False

    def has_left(self) -> bool:
        """A client sends nothing unasked, so a readable socket is a closed one."""
        return bool(select.select([self._connection], [], [], 0)[0])

    def _send(self, message: dict[str, str]) -> None:
        with contextlib.suppress(ConnectionError):
            self._connection.sendall(json.dumps(message).encode() + b"\n")


def _fallback_path(data_dir: Path) -> Path:
    info = data_dir.stat()  # the inode identifies the directory however its path is spelt
    return FALLBACK_ROOT / f"kvstore-sockets-{os.geteuid()}" / f"{info.st_dev}-{info.st_ino}"


def _is_private(path: Path) -> bool:
    info = path.lstat()
    is_own = info.st_uid == os.geteuid() and not stat.S_ISLNK(info.st_mode)
    return is_own and not info.st_mode & (stat.S_IRWXG | stat.S_IRWXO)


def socket_path(data_dir: Path) -> Path:
    """Return where the socket of a directory's cluster is, if one runs."""
    with contextlib.suppress(OSError):
        fallback = _fallback_path(data_dir)
        if _is_private(fallback.parent) and fallback.is_socket():
            return fallback
    return data_dir / SOCKET_FILE


@contextlib.contextmanager
def _address(path: Path) -> Iterator[str]:
    if len(bytes(path)) <= MAX_ADDRESS_BYTES:
        yield str(path)
    else:
        with contextlib.chdir(path.parent):
            yield path.name


def _listen(path: Path) -> socket.socket:
    """Return a socket to which only this user can connect. Raises OSError."""
    with contextlib.ExitStack() as undo:
        listener = undo.enter_context(socket.socket(socket.AF_UNIX))
        with _address(path) as address:
            listener.bind(address)
        undo.callback(path.unlink)
        path.chmod(0o600)  # no race: nobody can connect before listen()
        if not _is_private(path):
            raise PermissionError(f"other users could use {path}")
        listener.listen(socket.SOMAXCONN)
        undo.pop_all()
    return listener


def _line(message: Request | Response) -> bytes:
    return json.dumps(asdict(message), default=str).encode() + b"\n"


def connect(data_dir: Path) -> socket.socket:
    """Connect to the cluster in a directory. Raises OSError."""
    with contextlib.ExitStack() as stack, _address(socket_path(data_dir)) as address:
        connection = stack.enter_context(socket.socket(socket.AF_UNIX))
        connection.settimeout(GREETING_S)
        connection.connect(address)
        connection.recv(1)
        connection.settimeout(None)  # each fault has its own deadline
        stack.pop_all()
    return connection


def listener_pid(data_dir: Path) -> int:
    """Return the process that serves a directory's socket, even if it is suspended; else 0."""
    with (
        contextlib.suppress(OSError),
        _address(socket_path(data_dir)) as address,
        socket.socket(socket.AF_UNIX) as connection,
    ):
        connection.settimeout(GREETING_S)
        connection.connect(address)
        return peer_pid(connection)
    return 0


def send_request(
    connection: socket.socket,
    request: Request,
    say: Callable[[str], object] = lambda _: None,
    confirm: Callable[[str], bool] = lambda _: False,
) -> Response:
    with contextlib.suppress(ConnectionError), connection.makefile("rb") as responses:
        connection.sendall(_line(request))
        while (line := responses.readline()).endswith(b"\n"):
            match json.loads(line):
                case {"progress": text}:
                    say(text)
                case {"question": question}:
                    connection.sendall(b"y" if confirm(question) else b"n")
                case fields:
                    return Response(**fields)
    return NO_RESPONSE


class FaultServer(socketserver.ThreadingTCPServer):  # Windows lacks the subclass for AF_UNIX
    """Serves the fault socket of a data directory that the caller has locked. Raises OSError."""

    daemon_threads = True

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / SOCKET_FILE
        self._handler: Callable[[Request, Caller], Response] | None = None
        for stale in (socket_path(data_dir), self._path):
            if stale.is_socket():  # left by a run that was killed
                stale.unlink()
        try:
            self.socket = _listen(self._path)
        except OSError:
            self._path = _fallback_path(data_dir)
            self._path.parent.mkdir(0o700, exist_ok=True)
            if not _is_private(self._path.parent):
                raise PermissionError(f"other users could use {self._path.parent}") from None
            self.socket = _listen(self._path)
        socketserver.BaseServer.__init__(self, str(self._path), socketserver.BaseRequestHandler)
        self._bound = self._path.stat()
        self._data_dir = data_dir

    def is_reachable(self) -> bool:
        """Return False if the socket was deleted, or the data directory replaced by a copy."""
        with contextlib.suppress(OSError):
            return os.path.samestat(self._bound, socket_path(self._data_dir).stat())
        return False

    def serve(self, handler: Callable[[Request, Caller], Response]) -> None:
        """Begin to answer requests, each in its own thread."""
        self._handler = handler
        threading.Thread(target=self.serve_forever, args=(_POLL_S,), daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        assert self._handler is not None
        with contextlib.suppress(ConnectionError), request.makefile("rb") as requests:
            request.sendall(b"\n")
            if not (line := requests.readline()):
                return
            try:
                parsed = Request(**json.loads(line))
            except TypeError, ValueError:
                request.sendall(
                    _line(Response(error="the cluster runs another version of kvstore"))
                )
            else:
                request.sendall(_line(self._handler(parsed, Caller(request))))

    def __exit__(self, *_: object) -> None:
        if self._handler is not None:
            self.shutdown()
        self.server_close()
        self._path.unlink(missing_ok=True)
