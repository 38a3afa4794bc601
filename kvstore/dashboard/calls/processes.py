"""Names the processes on this machine by the addresses of their connections."""

import asyncio
import contextlib
import os
import re
from collections.abc import Collection
from time import monotonic
from typing import Final

import psutil

type Connection = tuple[str, str]
"""The client's address and the server's port. Behind a tunnel, the address alone could mislead."""

FRESH_S: Final = 5.0
"""How long a name is trusted. Later, another process may have the same port."""
_LOOPBACK: Final = ("127.", "[::1]")
_INTERPRETER: Final = re.compile(r"(python|node|ruby|perl|php)[\d.]*(\.exe)?", re.IGNORECASE)


class Processes:
    def __init__(self) -> None:
        self._known: dict[Connection, tuple[float, tuple[str, int]]] = {}

    async def find(self, wanted: Collection[Connection]) -> dict[Connection, tuple[str, int]]:
        """Return the name and pid of each client, or ("", 0) if it is elsewhere or has gone."""
        now = monotonic()
        known = self._known
        local = [each for each in wanted if each[0].startswith(_LOOPBACK)]
        if due := [each for each in local if each not in known or now - known[each][0] > FRESH_S]:
            found = await asyncio.to_thread(_owners, {port for _, port in due})
            # A connection that has closed since its last search keeps its name once more.
            self._known = known = {c: e for c, e in known.items() if now - e[0] < 2 * FRESH_S}
            known |= {each: (now, ("", 0)) for each in due if each not in known}
            known |= {each: (now, owner) for each, owner in found.items()}
        return {each: known[each][1] if each in known else ("", 0) for each in wanted}


def _owners(server_ports: set[str]) -> dict[Connection, tuple[str, int]]:
    owners = {}
    for pid in psutil.pids():  # only root may list all connections at once on macOS
        with contextlib.suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            name = ""
            for each in process.net_connections("tcp"):
                if each.raddr and str(each.raddr.port) in server_ports:
                    host = each.laddr.ip.removeprefix("::ffff:")
                    address = f"[{host}]" if ":" in host else host
                    name = name or _name_of(process)
                    owners[f"{address}:{each.laddr.port}", str(each.raddr.port)] = name, pid
    return owners


def _name_of(process: psutil.Process) -> str:
    """Return a program's name, or its script's. Other arguments may be passwords."""
    program, *words = process.cmdline() or [""]
    if _INTERPRETER.fullmatch(os.path.basename(program)):
        first = next((word for word in words if not word.startswith("-")), "")
        is_module = first and words[words.index(first) - 1] == "-m"
        if is_module or os.path.isfile(os.path.join(process.cwd(), first)):
            return os.path.basename(first)
    return process.name()
