"""The output of ``kvstore local``: the greeting, log lines, and hints about ended members."""

import contextlib
import os
import shlex
import signal
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address
from typing import Final, TextIO

from kvstore.cli.local.answers import ask
from kvstore.cli.local.cluster import LocalCluster
from kvstore.cli.local.description import Description
from kvstore.cli.local.hints import fault_command, kvstore_command
from kvstore.cli.local.ports import HOST
from kvstore.cluster.processes.launch import START_S, Member
from kvstore.cluster.processes.no_proxy import exemptions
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
        """Write `text` unchanged. A broken pipe, a closed terminal or a full disk only loses it."""
        with contextlib.suppress(OSError):
            self._out.write(text)
            self._out.flush()


def pid(member: Member) -> int:
    """Return the id of a member's latest process; 0 before the start."""
    return member.process.pid if member.process else 0


def member_table(cluster: LocalCluster, roles: Sequence[str]) -> str:
    rows = [("NAME", "CLIENT URL", "PEER URL", "PID", "ROLE")]
    rows += [
        (member.name, cluster.client_url(member), member.peer_url, str(pid(member) or "-"), role)
        for member, role in zip(cluster.members, roles, strict=True)
    ]
    return f"{table(rows)}\n{_exposure(cluster)}"


def first_steps(cluster: LocalCluster, description: Description, *, is_detached: bool) -> str:
    """Return commands that the user can paste."""
    variables = description.client_variables
    lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    if lists := exemptions(os.environ):
        lines += [f"export {' '.join(f'{k}={shlex.quote(hosts)}' for k, hosts in lists.items())}"]
    lines += [f"{kvstore_command()} put greeting hello", f"{kvstore_command()} get greeting"]
    lines += [f"{fault_command(cluster.directory)} list"]
    heading = "Try it:" if is_detached else "Try it in another terminal:"
    return "".join([f"\n{heading}\n\n", *(f"  {line}\n" for line in lines), "\n"])


def alarm_notice(cluster: LocalCluster, roles: Sequence[str]) -> str:
    """Say if NOSPACE has outlasted the last run, since the members look healthy all the same."""
    by_role = dict(zip(roles, cluster.members, strict=True))
    serving = by_role.get("leader") or by_role.get("follower")
    answer = ask(serving, cluster.folder, START_S) if serving else None
    if answer is None or "NOSPACE" not in answer.alarms:
        return ""
    return (
        "The NOSPACE alarm is still raised, so puts fail. If a fault has raised it, or you have"
        " made room, clear it from a shell that has the cluster's variables:\n"
        f"  {kvstore_command()} alarm disarm\n"
    )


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


def how_it_ended(cluster: LocalCluster, member: Member, *, can_restart: bool) -> str:
    """Say how and why a member with intact data has exited, and how to start it again."""
    code = member.process.returncode if member.process else 0
    how = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"ended with {code}"
    ended = f"{member.name} (pid {pid(member)}) {how}"
    cause = cluster.cause(member)
    if not can_restart:
        return f"{ended}:{cause}\n" if cause else f"{ended}.\n"
    advice = f"Start it again: kill -USR1 {os.getpid()}\n"
    return f"{ended}:{cause}\n{advice}" if cause else f"{ended}. {advice}"
