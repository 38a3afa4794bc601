"""The server processes of ``kvstore local``: start, query and stop them, and handle their logs.

Each member runs in its own process group, so that Ctrl-C reaches only `kvstore.cli.local`, which
then stops the members in order. If that process is killed outright, the members keep running. Their
pids are in the table that it printed, and the next start reports their ports as taken.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from asyncio.subprocess import DEVNULL, PIPE, STDOUT, Process
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TextIO

from kvstore.cli.certs import Folder

STOP_TIMEOUT_S: Final = 10.0
"""Time that a member gets between SIGTERM and SIGKILL, seconds."""
MAX_LOG_LINE_BYTES: Final = 2**20
"""Longer log lines are dropped, with a note."""
LOG_TAIL_LINES: Final = 3
LAST_LINES: Final = 20
"""Log lines in which a member that ends may have said that it was removed."""
_REMOVED: Final = "permanently removed"
POLL_S: Final = 0.05
ASK_S: Final = 1.0
PORT_S: Final = 20.0
"""Time for a member to open its peer port, seconds: it loads its data first."""

LOCAL_HOSTS: Final = "127.0.0.1,localhost"
"""Host names by which a browser may call a member."""

USER: Final = "root"
"""User for whom a cluster with TLS has a certificate."""

_COLOURS: Final = ("36", "33", "35", "32", "34", "31", "96", "93", "95")


class Printer:
    """Writes whole lines of several members to one stream, each after its member's name.

    Lines are coloured on a terminal or if ``FORCE_COLOR`` is set, but never if ``NO_COLOR`` is.
    """

    def __init__(self, out: TextIO, width: int, environment: Mapping[str, str]) -> None:
        self._out = out
        self._width = width
        forced = bool(environment.get("FORCE_COLOR"))
        self._coloured = (forced or out.isatty()) and not environment.get("NO_COLOR")
        self._seen: dict[str, str] = {}

    def line(self, name: str, text: str) -> None:
        """Write one line of member ``name``."""
        colour = self._seen.setdefault(name, _COLOURS[len(self._seen) % len(_COLOURS)])
        prefix = f"{name.ljust(self._width)} |"
        if self._coloured:
            prefix = f"\x1b[{colour}m{prefix}\x1b[0m"
        self.write(f"{prefix} {text}\n")

    def write(self, text: str) -> None:
        """Write ``text`` unchanged. Ignore a reader that has gone."""
        with contextlib.suppress(BrokenPipeError):
            self._out.write(text)
            self._out.flush()


def scheme(certificates: Folder | None) -> str:
    """Return the scheme of all URLs of a cluster."""
    return "https" if certificates else "http"


@dataclass(slots=True)
class LocalMember:
    """One member: its ports and files, and its process once it was started."""

    name: str
    client_port: int
    peer_port: int
    data_dir: Path
    log_path: Path
    initial_cluster: str
    certificates: Folder | None = None
    """With these, clients and members connect over TLS."""
    _process: Process | None = None
    _ended: asyncio.Task[int] | None = field(default=None, repr=False)
    _printed: deque[str] = field(default_factory=lambda: deque(maxlen=LAST_LINES), repr=False)
    """The last lines of a log that is printed."""
    _log_begins: int = 0
    """Where in the file the log of this process begins."""

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.client_port}"

    @property
    def client_url(self) -> str:
        return f"{scheme(self.certificates)}://{self.endpoint}"

    @property
    def peer_url(self) -> str:
        return f"{scheme(self.certificates)}://127.0.0.1:{self.peer_port}"

    @property
    def pid(self) -> int:
        """Process id; 0 before the start."""
        return self._process.pid if self._process else 0

    @property
    def has_data(self) -> bool:
        """Whether it has been a member before."""
        return (self.data_dir / "member" / "wal").exists()

    def command(self, others: Sequence[LocalMember] = ()) -> list[str]:
        """Return the member's command line, with etcd's own flags.

        Args:
            others: the members of the cluster that it joins; none if it is a new one, or its own.
        """
        state, cluster = "new", self.initial_cluster
        if others:
            state = "existing"
            cluster = ",".join(f"{member.name}={member.peer_url}" for member in (*others, self))
        return [
            sys.executable,
            "-P",  # import only from where this process does, not from the current directory
            "-m",
            "kvstore",
            "server",
            f"--name={self.name}",
            f"--data-dir={self.data_dir}",
            f"--listen-client-urls={self.client_url}",
            f"--advertise-client-urls={self.client_url}",
            f"--listen-peer-urls={self.peer_url}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={cluster}",
            f"--initial-cluster-state={state}",
            "--initial-cluster-token=kvstore-local",
            # A page in the developer's browser reaches these ports, too, and must not write there.
            f"--cors={self.client_url}",
            f"--host-whitelist={LOCAL_HOSTS}",
            "--log-format=console",
            "--log-outputs=stderr",
            *(self.certificates.server_flags() if self.certificates else ()),
        ]

    @property
    def running(self) -> bool:
        """Whether the process was started and has not ended."""
        return self._ended is not None and not self._ended.done()

    async def start(
        self, printer: Printer | None, others: Sequence[LocalMember] = ()
    ) -> asyncio.Task[int]:
        """Start the process; return a task that ends with it and yields its exit code.

        Args:
            printer: gets the log; if None, the log is appended to `log_path`.
            others: see `command`.
        """
        self._printed.clear()
        with self.log_path.open("ab") as log:
            self._log_begins = log.tell()
            self._process = await asyncio.create_subprocess_exec(
                *self.command(others),
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                stdin=DEVNULL,
                stdout=PIPE if printer else log,
                stderr=STDOUT,
                limit=MAX_LOG_LINE_BYTES,
                process_group=0,
            )
        self._ended = asyncio.create_task(self._follow(self._process, printer))
        return self._ended

    async def _follow(self, process: Process, printer: Printer | None) -> int:
        while printer and process.stdout:
            try:
                line = await process.stdout.readline()
            except ValueError:
                printer.line(self.name, f"(a log line over {MAX_LOG_LINE_BYTES} bytes was dropped)")
                continue
            if not line:
                break
            text = line.decode(errors="replace").rstrip("\n")
            self._printed.append(text)
            printer.line(self.name, text)
        return await process.wait()

    def log_tail(self) -> str:
        """Return the last lines of the log file, indented."""
        return "".join(f"\n  {line}" for line in self._last_lines(LOG_TAIL_LINES))

    def _last_lines(self, count: int) -> list[str]:
        if not self.log_path.exists():
            return []
        with self.log_path.open("rb") as log:
            log.seek(self._log_begins)
            return [line.decode(errors="replace").rstrip() for line in deque(log, count)]

    @property
    def removed(self) -> bool:
        """Whether it has ended, now or in an earlier run, because the cluster has removed it."""
        if self.running:
            return False
        return any(_REMOVED in line for line in (*self._last_lines(LAST_LINES), *self._printed))

    async def wait_serving(self) -> str:
        """Wait until the member answers a linearizable read; return "leader" or "follower"."""
        while not (role := await asyncio.to_thread(self._role)):
            await asyncio.sleep(POLL_S)
        return role

    def _role(self) -> str:
        """Return "leader" or "follower", or "" while the member does not serve."""
        # Imported late: grpcio loads while the members start.
        import grpc

        from kvstore.client import Client
        from kvstore.pb.rpc_pb2 import StatusRequest

        tls = self.certificates.of_user(USER) if self.certificates else None
        with Client(self.endpoint, tls=tls, timeout_s=ASK_S, dial_timeout_s=0) as client:
            try:
                client.get(b"health")
                status = client.call("Maintenance/Status", StatusRequest())
            except grpc.RpcError:
                return ""
        return "leader" if status.leader == status.header.member_id else "follower"

    def how_it_ended(self) -> str:
        """Say how a process that has ended came to its end."""
        code = self._ended.result() if self._ended else 0
        return f"was killed by {signal.Signals(-code).name}" if code < 0 else f"ended with {code}"

    async def stop(self, hurry: asyncio.Event) -> None:
        """Stop the process: SIGTERM; SIGKILL after `STOP_TIMEOUT_S` or when ``hurry`` is set."""
        process, ended = self._process, self._ended
        if process is None or ended is None:
            return
        if not ended.done():
            _signal(process, signal.SIGTERM)
            hurried = asyncio.ensure_future(hurry.wait())
            await asyncio.wait(
                {ended, hurried}, timeout=STOP_TIMEOUT_S, return_when=asyncio.FIRST_COMPLETED
            )
            hurried.cancel()
        if not ended.done():
            _signal(process, signal.SIGKILL)
        await ended


async def wait_for_port(members: Sequence[LocalMember]) -> None:
    """Wait until one of these can be asked or all have ended, `PORT_S` at most."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(PORT_S):
            while any(member.running for member in members):
                for member in members:
                    with contextlib.suppress(OSError):
                        _, writer = await asyncio.open_connection("127.0.0.1", member.peer_port)
                        writer.close()
                        return
                await asyncio.sleep(POLL_S)


def _signal(process: Process, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.send_signal(number)
