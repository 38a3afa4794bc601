"""``kvstore status``: prints a cluster's health, its members, and advice for each problem."""

import asyncio
import json
import os
import sys
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Final

from kvstore.cli.connection import settings_of
from kvstore.cli.flag_parser import FlagParser
from kvstore.cli.global_flags import add_flags
from kvstore.cli.status_expiry import expiry_reports, unchecked
from kvstore.client import InvalidSetting, Tls
from kvstore.client.settings import Settings
from kvstore.dashboard.monitor.cluster import FRESH_S, ClusterMonitor
from kvstore.dashboard.monitor.commands import exports
from kvstore.dashboard.monitor.state import ClusterState, MemberState, Problem
from kvstore.system.clock import utc_now
from kvstore.system.console import is_closed_pipe
from kvstore.text.printable import printable
from kvstore.text.table import table
from kvstore.text.words import count

EXIT_ATTENTION: Final = 1
EXIT_USAGE: Final = 2
EXIT_CTRL_C: Final = 130
_WIDTH: Final = 100
_HEAD: Final = (
    "NAME", "STATE", "ENDPOINT", "RELEASE", "VERSION", "TERM", "COMMITTED", "APPLIED", "BEHIND",
    "READ", "FSYNC", "DATABASE",
)  # fmt: skip


def parser(environment: Mapping[str, str] = os.environ) -> FlagParser:
    parser = FlagParser(
        prog="kvstore status",
        description="Report whether an etcd cluster is healthy, and what to do if it is not.",
        epilog="Exit code: 0 healthy, 1 something needs attention or is unknown, 2 bad arguments.",
    )
    add_flags(parser, environment, channel=False)
    out = "json" if environment.get("ETCDCTL_WRITE_OUT") == "json" else "simple"
    parser.add_argument(
        "-w", "--write-out", choices=("simple", "table", "json"), default=out, help="output format"
    )
    return parser


def main(arguments: Sequence[str], environment: Mapping[str, str] = os.environ) -> int:
    options = parser(environment).read(arguments)
    try:
        settings = settings_of(options)
        state, endpoints = asyncio.run(_observe(settings))
    except (InvalidSetting, OSError) as error:
        sys.stderr.write(f"kvstore status: {error}\n")
        return EXIT_USAGE
    except KeyboardInterrupt:
        return EXIT_CTRL_C
    expired, warnings = expiry_reports(state, settings.tls or Tls(), utc_now())
    state.problems += expired
    if options.write_out == "json":
        listed = [asdict(warning) for warning in warnings]
        output = json.dumps({"healthy": not state.problems, **asdict(state), "warnings": listed})
    else:
        output = in_words(state, settings, endpoints, warnings)
    try:
        print(output, flush=True)
    except OSError as error:
        if not is_closed_pipe(error):
            raise
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # for the flush at exit
    return EXIT_ATTENTION if state.problems else 0


async def _observe(settings: Settings) -> tuple[ClusterState, str]:
    monitor = ClusterMonitor(settings)
    try:
        state = await monitor.state()
        if all(member.serves for member in state.members):  # rates need a second sample
            await asyncio.gather(monitor.compare(), asyncio.sleep(FRESH_S))
            state = await monitor.state()
        else:
            state = await monitor.compare()
        return state, monitor.endpoints
    finally:
        await monitor.close()


def in_words(
    state: ClusterState, settings: Settings, endpoints: str, warnings: Sequence[Problem] = ()
) -> str:
    """Return the summary, a table of members, and the problems and warnings with their commands."""
    rows = [_HEAD, *(_row(member, state) for member in state.members)]
    parts = [printable(state.summary)]
    if any(member.answers for member in state.members):
        facts = filter(
            None, map(printable, [_activity(state), state.comparison.text, unchecked(state)])
        )
        parts += [table([list(map(printable, row)) for row in rows]), "\n".join(facts)]
    wrapper = textwrap.TextWrapper(_WIDTH, subsequent_indent="  ", break_on_hyphens=False)
    for mark, problems in (("!", state.problems), ("Warning:", warnings)):
        for problem in problems:
            text = wrapper.fill(f"{mark} {printable(problem.text)}")
            parts.append(f"{text}\n{textwrap.indent(problem.command, '    ')}")
    lacks_endpoints = any("ETCDCTL_ENDPOINTS=" not in problem.command for problem in state.problems)
    if lacks_endpoints or (state.problems and (settings.tls or settings.user)):
        # With --cluster, they must log in at every member.
        withheld = [member.endpoint for member in state.members if member.login_withheld]
        needed = exports(settings, ",".join([endpoints, *withheld]))
        parts.append(f"These commands need:\n    {needed}")
    return "\n\n".join(filter(None, parts))


def _row(member: MemberState, state: ClusterState) -> tuple[str, ...]:
    if not member.serves:
        role = "not serving" if member.answers else "no answer"
    else:
        role = "learner" if member.learner else "follower"
        role = "leader" if member.id and member.id == state.leader else role
    size = "-" if member.db_bytes is None else f"{member.db_bytes / 2**20:,.1f} MiB"
    if member.db_bytes is not None and member.quota_bytes:
        size += f", {member.db_bytes / member.quota_bytes:.0%} of quota"
    progress = (member.term or None, member.commit_index, member.applied_index, member.lag)
    counts = ("-" if each is None else f"{each:,}" for each in progress)
    times = ("-" if ms is None else f"{ms:.1f} ms" for ms in (member.read_ms, member.fsync_ms))
    texts = (text or "-" for text in (member.endpoint, member.release, member.version))
    return (member.name, role, *texts, *counts, *times, size)


def _activity(state: ClusterState) -> str:
    facts = [f"Revision {state.revision:,}, term {state.term:,}"] if state.revision else []
    if state.writes_per_s is not None:
        facts.append(f"{state.writes_per_s:,.0f} writes/s")
    if reads := [m.reads_per_s for m in state.members if m.reads_per_s is not None]:
        facts.append(f"{sum(reads):,.0f} reads/s")
    if watchers := [m.watchers for m in state.members if m.watchers is not None]:
        facts.append(count(sum(watchers), "watcher"))
    return ", ".join(facts)
