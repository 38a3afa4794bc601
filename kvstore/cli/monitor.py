"""``kvstore monitor``: prints the calls that a cluster serves, and then their totals."""

import asyncio
import contextlib
import json
import math
import sys
from argparse import ArgumentTypeError, Namespace
from collections.abc import Iterator, Sequence
from datetime import datetime
from time import monotonic
from typing import Any, Final

from kvstore.api.rpcs import method_names
from kvstore.cli import output
from kvstore.cli.actions import Action, BadArguments, Failed, Invocation, option, switch
from kvstore.cli.meter import human_bytes
from kvstore.client.settings import Settings
from kvstore.dashboard.calls.call import Call, Filter
from kvstore.dashboard.calls.feed import CannotMonitor, Feed
from kvstore.dashboard.calls.totals import MAX_DISTINCT
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.observer import as_observer
from kvstore.system.console import encode_word
from kvstore.system.stop_signals import on_signals
from kvstore.text import quantities
from kvstore.text.table import table
from kvstore.text.words import count, duration

ROWS: Final = 20
_TOTALS: Final = (
    "CALLS", "ERRORS", "BYTES", "TIME", "P99", "CLIENT", "CONNS", "METHOD", "DISTINCT", "KEYS",
)  # fmt: skip
_WATCHES: Final = ("WATCHES", "STREAMS", "BEHIND", "SENT", "CLIENT", "KEYS")


def _methods(text: str) -> list[str]:
    names = {name.lower(): name for name in method_names()}
    try:
        return [names[word.strip().lower()] for word in text.split(",")]
    except KeyError as error:
        known = ", ".join(sorted(names.values()))
        raise ArgumentTypeError(f"{error} is not a method; the methods are {known}") from None


def _monitor(call: Invocation) -> None:
    options = call.options
    if options.limit < 1:
        raise BadArguments("--limit must be 1 or more")
    prefix = encode_word("".join(call.words))
    methods = frozenset(options.method or ())
    selected = Filter(prefix, methods, options.client, options.failed, options.slower_than)
    try:
        asyncio.run(_follow(as_observer(call.settings), selected, options))
    except CannotMonitor as error:
        raise Failed(f"cannot monitor: {error}") from None


async def _follow(settings: Settings, selected: Filter, options: Namespace) -> None:
    async with contextlib.AsyncExitStack() as stack:
        cluster = ClusterMonitor(settings)
        stack.push_async_callback(cluster.close)
        feed = Feed(settings, cluster, selected, values=options.values)
        stack.push_async_callback(feed.aclose)
        names = await feed.start()
        deadline = monotonic() + (options.for_s or math.inf)
        signals: list[int] = []
        try:
            with on_signals(signals.append):
                until = f"for {options.for_s:g} s" if options.for_s else "until Ctrl-C"
                sys.stderr.write(f"Monitoring {', '.join(names)} {until}.\n")
                while not signals and monotonic() < deadline:
                    _show(*await feed.read(), options)
            _show(*await feed.finish(), options)
        except CannotMonitor:
            _show_totals(feed.totals(options.limit), options)
            raise
        _show_totals(feed.totals(options.limit), options)


def _show(calls: Sequence[Call], notices: Sequence[str], options: Namespace) -> None:
    records = () if options.summary else (call.record() for call in calls)
    if options.write_out == "json":
        lines = [json.dumps({"type": "call"} | record) for record in records]
        lines += [json.dumps({"type": "notice", "text": text}) for text in notices]
        output.write("\n".join(lines))
    else:
        output.write("\n".join(map(_line, records)))
        sys.stderr.writelines(f"! {text}\n" for text in notices)


def _line(call: dict[str, Any]) -> str:
    time = datetime.fromtimestamp(call["time"]).time().isoformat("milliseconds")
    start = f"{time} {call['member']} {call['client']} {call['method']} {call['request']}".rstrip()
    if call["phase"] == "opened":
        return start
    size = human_bytes(call["request_bytes"] + call["response_bytes"])
    return f"{start} → {call['outcome']} ({duration(call['seconds'] * 1e9)}, {size})"


def _show_totals(totals: dict[str, Any], options: Namespace) -> None:
    if options.write_out == "json":
        output.write(json.dumps({"type": "totals"} | totals))
    else:
        gap = "" if options.summary else "\n"
        output.write(gap + "\n\n".join(_paragraphs(totals)))


def _paragraphs(totals: dict[str, Any]) -> Iterator[str]:
    summary = f"{count(totals['calls'], 'call')} in {totals['seconds']:.1f} s."
    gaps = totals["incomplete"]
    yield f"{summary} These totals are incomplete: {gaps}." if gaps else summary
    if totals["rows"]:
        yield table([_TOTALS, *map(_total_cells, totals["rows"])])
    if omitted := totals["omitted_rows"]:
        yield f"{count(omitted, 'smaller row')} left out; --limit shows more."
    if totals["watches"]:
        yield table([_WATCHES, *map(_watch_cells, totals["watches"])])


def _total_cells(row: dict[str, Any]) -> list[str]:
    times = (row["seconds"], row["p99_seconds"])
    return [
        f"{row['calls']:,}",
        f"{row['errors']:,}",
        human_bytes(row["bytes"]),
        *(duration(each * 1e9) if each else "-" for each in times),
        row["client"],
        _distinct(row["connections"]),
        row["method"],
        _distinct(row["distinct_keys"]),
        row["keys"],
    ]


def _distinct(number: int) -> str:
    if number >= MAX_DISTINCT:
        return f"{number:,}+"
    return f"{number:,}" if number else "-"


def _watch_cells(row: dict[str, Any]) -> list[str]:
    counts = (f"{row[name]:,}" for name in ("watches", "streams", "behind"))
    return [*counts, human_bytes(row["sent_bytes"]), row["client"], row["keys"]]


ACTIONS: Final = {
    "monitor": Action(
        _monitor,
        "[PREFIX]",
        "Print each call that the members serve, or each call on keys under PREFIX. On Ctrl-C,"
        " print totals by client, method and group of keys, and the open watches. With"
        " authentication, only root may do this.",
        (
            option(
                "--for",
                dest="for_s",
                type=quantities.seconds,
                metavar="DURATION",
                text="stop after this time, such as 10s",
            ),
            switch("--summary", text="print only the totals"),
            option(
                "--method",
                type=_methods,
                action="extend",
                metavar="NAME",
                text="select calls of these methods, such as Range,Txn",
            ),
            option(
                "--client",
                default="",
                metavar="TEXT",
                text="select clients with this text in their user, address or process",
            ),
            switch("--failed", text="select calls that fail"),
            option(
                "--slower-than",
                type=quantities.seconds_or_zero,
                default=0.0,
                metavar="DURATION",
                text="select calls that take at least this time, such as 50ms",
            ),
            switch("--values", text="show values too"),
            option(
                "-n",
                "--limit",
                type=int,
                default=ROWS,
                text=f"number of rows in the totals (default: {ROWS})",
            ),
        ),
    )
}
