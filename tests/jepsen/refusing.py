"""A kvstore member that refuses every call of one RPC, and serves all others.

It reads the RPC and the status from a file at each call, so one cluster can serve many cases:

    refusal = Refusal(tmp_path / "refusal")
    with Cluster(1, tmp_path, program=refusal.program) as cluster:
        cluster.start()
        with refusal.of("KV/Put", UNEXPLAINED):
            ...
"""

import contextlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from kvstore.api import errors
from kvstore.api.errors import Code, EtcdError, Status
from kvstore.api.rpcs import find_rpc

UNEXPLAINED: Final = errors.DUPLICATE_KEY
"""An error that neither a fault nor the state can explain for a valid request."""
UNAVAILABLE: Final = errors.TIMEOUT
"""An error that a fault can explain."""


class Refusal:
    """Controls what the members that run `program` refuse. At first they refuse nothing."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.program = (sys.executable, "-P", __file__, str(path), "server")

    def begin(self, rpc: str, status: Status) -> None:
        """Refuse an RPC, such as ``KV/Put``. Streams that are already open go on."""
        unfinished = self._path.with_suffix(".tmp")
        unfinished.write_text(json.dumps([find_rpc(rpc).path, *status]))
        unfinished.replace(self._path)

    def end(self) -> None:
        self._path.unlink(missing_ok=True)

    @contextlib.contextmanager
    def of(self, rpc: str, status: Status) -> Iterator[None]:
        self.begin(rpc, status)
        try:
            yield
        finally:
            self.end()


def _status_for(rpc_path: str, control: Path) -> Status | None:
    try:
        refused, code, message = json.loads(control.read_text())
    except FileNotFoundError:
        return None
    return Status(Code(code), message) if refused == rpc_path else None


def _serve(control: Path, arguments: list[str]) -> int:
    from kvstore.cli.main import main
    from kvstore.server.client_port.router import GrpcRouter

    serve_call, serve_stream = GrpcRouter.call, GrpcRouter.open_stream

    def call(router: Any, plan: Any, caller: Any, number: int, *request: bytes) -> None:
        if status := _status_for(plan.path, control):
            router.refuse(plan, caller, number, status)
        else:
            serve_call(router, plan, caller, number, *request)

    def open_stream(router: Any, stream: Any, timeout: bytes) -> Any:
        caught_up = serve_stream(router, stream, timeout)  # registers it for `close_stream`
        if status := _status_for(stream.path, control):
            raise EtcdError(status)
        return caught_up

    GrpcRouter.call, GrpcRouter.open_stream = call, open_stream
    return main(arguments)


if __name__ == "__main__":
    sys.exit(_serve(Path(sys.argv[1]), sys.argv[2:]))
