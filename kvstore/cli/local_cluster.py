"""The running cluster of ``kvstore local``: starts, shows, watches and stops the members.

A member that ends stays down until SIGUSR1 restarts it, so that people can try out failures.
"""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from kvstore.cli.certs import table
from kvstore.cli.local_members import USER, LocalMember, Printer, wait_for_port

LEADER: Final = "leader"
ENDED: Final = "ended"
STARTING: Final = "starting"
START_TIMEOUT_S: Final = 60.0
"""Longest wait until the cluster serves, seconds. A restart may have to replay a long log."""
MINORITY_S: Final = 10.0
"""The same once most of the members have ended: the others may still be all that are left."""
SERVED_FILE: Final = "served"
"""File in the data directory that is there once the cluster has served. From then on, a member
without data joins the others. It must never begin a cluster of its own."""


class StartFailed(Exception):
    """The cluster did not start, or has ended; the text says why."""


class LocalCluster:
    """All members together.

    Args:
        data_dir: has the data of all members.
        logs: gets the members' logs; if None, they go to files.
    """

    def __init__(
        self,
        members: Sequence[LocalMember],
        data_dir: Path,
        printer: Printer,
        logs: Printer | None,
    ) -> None:
        self._members = members
        self._printer = printer
        self._logs = logs
        self._stop = asyncio.Event()
        self._hurry = asyncio.Event()
        self._start_again = False
        self._news = asyncio.Event()
        """Set when a signal has arrived or a member has ended."""
        self._leader: LocalMember | None = None
        """The leader that was shown last."""
        self._looking: asyncio.Future[None] | None = None
        self._served = data_dir / SERVED_FILE

    async def run(self) -> None:
        """Run until SIGINT, SIGTERM or SIGHUP. A second signal kills the members.

        Raises:
            StartFailed: the cluster did not start, or no member is left.
        """
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.add_signal_handler(number, self._on_stop)
        loop.add_signal_handler(signal.SIGUSR1, self._on_start_again)
        try:
            # Those that join ask the others.
            for member in sorted(self._members, key=self._joins):
                await self._start(member)
            if roles := await self._roles():
                self._served.touch()
                self._leader = self._members[roles.index(LEADER)] if LEADER in roles else None
                self._printer.write(_greeting(self._members, roles))
                if self._logs is None:
                    self._printer.write(f"Logs: {self._members[0].log_path.parent}/*.log\n")
                self._printer.write("Ctrl-C stops the cluster.\n")
                await self._watch_over()
        finally:
            if self._looking is not None:
                self._looking.cancel()
            self._stop.set()
            await asyncio.gather(*(member.stop(self._hurry) for member in self._members))

    def _on_stop(self) -> None:
        (self._hurry if self._stop.is_set() else self._stop).set()
        self._news.set()

    def _on_start_again(self) -> None:
        self._start_again = True
        self._news.set()

    def _joins(self, member: LocalMember) -> bool:
        """Whether a member has no data, and the cluster exists."""
        return self._served.exists() and not member.has_data

    async def _start(self, member: LocalMember) -> None:
        others: Sequence[LocalMember] = ()
        if self._joins(member):
            others = [m for m in self._members if m is not member and m.has_data and not m.removed]
            await wait_for_port([other for other in others if other.running])
        ended = await member.start(self._logs, others)
        ended.add_done_callback(lambda _: self._news.set())

    async def _roles(self) -> Sequence[str]:
        """Wait until each member serves or has ended; return their roles, or none if the cluster is
        to stop."""
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + START_TIMEOUT_S
        roles = [asyncio.ensure_future(member.wait_serving()) for member in self._members]
        both = list(zip(self._members, roles, strict=True))
        try:
            while starting := {role for member, role in both if member.running and not role.done()}:
                news = asyncio.ensure_future(self._news.wait())
                first: set[asyncio.Future[Any]] = {*starting, news}
                left_s = give_up_at - loop.time()
                await asyncio.wait(first, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
                news.cancel()
                if self._stop.is_set():
                    return ()
                self._news.clear()
                if not self._majority():
                    give_up_at = min(give_up_at, loop.time() + MINORITY_S)
                if loop.time() >= give_up_at:
                    break
            if any(role.done() for role in roles):
                missing = [STARTING if member.running else ENDED for member in self._members]
                return [
                    role.result() if role.done() else state
                    for role, state in zip(roles, missing, strict=True)
                ]
            raise StartFailed(self._why_not())
        finally:
            for role in roles:
                role.cancel()

    def _why_not(self) -> str:
        """Say why the cluster does not serve."""
        ended = [member for member in self._members if not member.running]
        for member in sorted(ended, key=lambda member: member.removed):
            return f"{member.name} ended before it served{member.log_tail()}"
        return f"the cluster is not ready after {START_TIMEOUT_S:.0f} s"

    def _majority(self) -> bool:
        """Whether most of the members run that have not been removed."""
        removed = sum(member.removed for member in self._members)
        running = sum(member.running for member in self._members)
        return 2 * running > len(self._members) - removed

    async def _watch_over(self) -> None:
        """Report members that end and restart them on request, until the cluster is to stop."""
        down: list[LocalMember] = []
        while True:
            for member in self._members:
                if not member.running and member not in down:
                    down.append(member)
                    self._printer.write(_epitaph(member))
                    self._look_for_leader()
            if len(down) == len(self._members):
                raise StartFailed("no member is left")
            if self._start_again:
                self._start_again = False
                again = [member for member in down if not (member.removed and member.has_data)]
                for member in again:
                    await self._start(member)
                    self._printer.write(f"{member.name} runs again (pid {member.pid})\n")
                    down.remove(member)
                for member in down:
                    self._printer.write(_epitaph(member))
            await self._news.wait()
            self._news.clear()
            if self._stop.is_set():
                return

    def _look_for_leader(self) -> None:
        if self._looking is not None:
            self._looking.cancel()
        self._looking = asyncio.ensure_future(self._tell_leader())

    async def _tell_leader(self) -> None:
        """Print which member leads now: people kill it next."""
        living = [member for member in self._members if member.running]
        if not living:
            return
        if not self._majority():
            self._printer.write(
                "Without a majority, nothing can be written, and read only with --consistency=s.\n"
            )
        roles = await asyncio.gather(*(member.wait_serving() for member in living))
        for member, role in zip(living, roles, strict=True):
            if role == LEADER and member is not self._leader:
                self._leader = member
                self._printer.write(f"{member.name} (pid {member.pid}) leads now.\n")


def _epitaph(member: LocalMember) -> str:
    """Say how a member has ended, and how to have it back."""
    start = f"kill -USR1 {os.getpid()}"
    if member.has_data and not member.removed:
        how = f"{member.name} (pid {member.pid}) {member.how_it_ended()}"
        return f"{how}. Start it again: {start}\n"
    if member.has_data:
        why = "was removed from the cluster"
        remove = f"  rm -r {shlex.quote(str(member.data_dir))}\n"
    else:
        why, remove = f"could not join the cluster{member.log_tail()}\nIt has no data", ""
    return f"""{member.name} {why}. To replace it:
{remove}  etcdctl member add {member.name} --peer-urls={member.peer_url}
  {start}
"""


def _greeting(members: Sequence[LocalMember], roles: Sequence[str]) -> str:
    command, first = _command(), members[0]
    if first.certificates is None:
        endpoints = ",".join(member.endpoint for member in members)
        where, more = f", or open {first.client_url} in a browser", ""
    else:
        endpoints = ",".join(member.client_url for member in members)
        where, variables = "", first.certificates.client_variables(USER)
        more = "".join(f"  export ETCDCTL_{shlex.quote(variable)}\n" for variable in variables)
    return f"""{_table(members, roles)}

Try it in another terminal{where}:

  export ETCDCTL_ENDPOINTS={endpoints}
{more}  {command} put greeting hello
  {command} get greeting

"""


def _table(members: Sequence[LocalMember], roles: Sequence[str]) -> str:
    rows = [("NAME", "CLIENT URL", "PEER URL", "PID", "ROLE")]
    rows += [
        (m.name, m.client_url, m.peer_url, str(m.pid), role)
        for m, role in zip(members, roles, strict=True)
    ]
    return table(rows)


def _command() -> str:
    """Return the command that runs this program in another terminal, in the same directory."""
    script = Path(sys.executable).with_name("kvstore")
    if not script.exists():
        return shlex.join([sys.executable, "-m", "kvstore"])
    if str(script.parent) in ("/usr/bin", "/usr/local/bin"):
        return "kvstore"
    # A virtual or conda environment that is active here may not be active there.
    here = Path.cwd()
    return shlex.quote(str(script.relative_to(here) if here in script.parent.parents else script))
