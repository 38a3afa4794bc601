"""The output of ``kvstore local``: the greeting, log lines, and hints about ended members."""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import sys
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, TextIO

from kvstore.cli.local_cluster.cluster import LocalCluster
from kvstore.cli.local_cluster.fault_socket import DEFAULT_DATA_DIR, DEFAULT_TLS_DIR
from kvstore.cli.local_cluster.layout import HOST
from kvstore.testing.access.certs import Folder
from kvstore.testing.access.security import ROOT
from kvstore.testing.launch.no_proxy import exemptions
from kvstore.testing.launch.processes import Member
from kvstore.text.table import table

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
        self._colour_by_name: dict[str, str] = {}

    def line(self, name: str, text: str) -> None:
        colour = self._colour_by_name.setdefault(
            name, _COLOURS[len(self._colour_by_name) % len(_COLOURS)]
        )
        prefix = f"{name.ljust(self._width)} |"
        if self._coloured:
            prefix = f"\x1b[{colour}m{prefix}\x1b[0m"
        self.write(f"{prefix} {text}\n")

    def write(self, text: str) -> None:
        """Write `text` unchanged, ignoring a broken pipe."""
        with contextlib.suppress(BrokenPipeError):
            self._out.write(text)
            self._out.flush()


def pid(member: Member) -> int:
    """Return the id of a member's latest process; 0 before the start."""
    return member.process.pid if member.process else 0


def greeting(cluster: LocalCluster, roles: Sequence[str]) -> str:
    command, scheme = _command(), "https" if cluster.folder else "http"
    urls = [f"{scheme}://{member.endpoint}" for member in cluster.members]
    rows = [("NAME", "CLIENT URL", "PEER URL", "PID", "ROLE")]
    rows += [
        (member.name, cluster.client_url(member), member.peer_url, str(pid(member) or "-"), role)
        for member, role in zip(cluster.members, roles, strict=True)
    ]
    if cluster.folder is None:
        endpoints = ",".join(member.endpoint for member in cluster.members)
        exports = ""
    else:
        folder = Folder(cluster.folder.path.absolute())  # the user may paste this in any directory
        endpoints, variables = ",".join(urls), folder.client_variables(ROOT)
        exports = "".join(f"  export ETCDCTL_{shlex.quote(variable)}\n" for variable in variables)
    if lists := exemptions(os.environ):
        exports += (
            f"  export {' '.join(f'{k}={shlex.quote(hosts)}' for k, hosts in lists.items())}\n"
        )
    return f"""{table(rows)}
{_exposure(cluster)}
Try it in another terminal:

  export ETCDCTL_ENDPOINTS={endpoints}
{exports}  {command} put greeting hello
  {command} get greeting
  {fault_command(cluster.directory)} list

"""


def _exposure(cluster: LocalCluster) -> str:
    """Say who can reach the data through ``--client-address``."""
    address = cluster.client_address
    if address == HOST:
        return ""
    who = f"Every machine and container that reaches {address}"
    if IPv4Address(address).is_loopback:
        who = "Every program on this machine"
    if cluster.folder:
        return f"\n{who} can connect, but needs a certificate from {cluster.folder.path}.\n"
    return f"\n{who} can read and change all data, unless you enable authentication or use --tls.\n"


def fault_command(directory: Path) -> str:
    """Return the ``kvstore fault`` that reaches this cluster, even if both default clusters run."""
    others = {DEFAULT_DATA_DIR, DEFAULT_TLS_DIR} - {directory}
    is_only_default = len(others) == 1 and not others.pop().exists()
    data_dir = "" if is_only_default else f" --data-dir={shlex.quote(str(directory))}"
    return f"{_command()} fault{data_dir}"


def repair_command(arguments: Sequence[str]) -> str:
    """Return the command that repairs and starts a stopped cluster."""
    words = arguments if "--repair" in arguments else [*arguments, "--repair"]
    return f"{_command()} local {shlex.join(words)}"


def how_it_ended(member: Member) -> str:
    """Say how a member with intact data has exited, and how to start it again."""
    code = member.process.returncode if member.process else 0
    how = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"ended with {code}"
    return f"{member.name} (pid {pid(member)}) {how}. Start it again: kill -USR1 {os.getpid()}\n"


def _command() -> str:
    """Return the command that runs this program in another terminal, in the same directory."""
    script = Path(sys.executable).with_name("kvstore")
    if not script.exists():
        return shlex.join([sys.executable, "-m", "kvstore"])
    if str(script.parent) in ("/usr/bin", "/usr/local/bin"):
        return "kvstore"
    # Use a path, since our virtual or conda environment may not be active in the other terminal.
    here = Path.cwd()
    return shlex.quote(str(script.relative_to(here) if here in script.parent.parents else script))
