"""``kvstore monitor``: prints the calls that a cluster serves, and then their totals."""

import asyncio
import contextlib
import json
import math
import sys
from argparse import Namespace
from collections.abc import Sequence
from time import monotonic, time
from typing import Any, Final

from kvstore.cli import output
from kvstore.cli.actions import Action, BadArguments, Failed, Invocation, option, switch
from kvstore.client.settings import Settings
from kvstore.dashboard.calls import words
from kvstore.dashboard.calls.call import Call, Filter, methods_in
from kvstore.dashboard.calls.feed import CannotMonitor, Feed
from kvstore.dashboard.calls.totals import ROWS
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.observer import as_observer
from kvstore.system.console import encode_word
from kvstore.system.stop_signals import on_signals
from kvstore.text import quantities
from kvstore.text.table import table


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

        def stop(_: int) -> None:
            nonlocal deadline
            if not deadline:  # a second signal, for a monitor whose reader takes nothing
                raise KeyboardInterrupt
            deadline = 0

        # The handler stays until the totals are printed: the default one allows only two seconds.
        stack.enter_context(on_signals(stop))
        until = f"for {options.for_s:g} s" if options.for_s else "until Ctrl-C"
        sys.stderr.write(f"Monitoring {', '.join(names)} {until}.\n")
        try:
            while monotonic() < deadline:
                _show(*await feed.read(), options)
            _show(*await feed.finish(), options)
        except CannotMonitor:
            _show_totals(feed.totals(options.limit), options)
            raise
        _show_totals(feed.totals(options.limit), options)


def _show(calls: Sequence[Call], notices: Sequence[str], options: Namespace) -> None:
    calls = () if options.summary else calls
    if options.write_out == "json":
        records = [{"type": "call"} | call.record() for call in calls]
        records += [{"type": "notice", "time": time(), "text": text} for text in notices]
        output.write("\n".join(map(json.dumps, records)))
    else:
        output.write("\n".join(map(words.line, calls)))
        sys.stderr.writelines(f"{words.notice(text)}\n" for text in notices)


def _show_totals(totals: dict[str, Any], options: Namespace) -> None:
    if options.write_out == "json":
        output.write(json.dumps({"type": "totals"} | totals))
    else:
        gap = "" if options.summary else "\n"
        tables = map(table, words.tables(totals).values())
        output.write("\n\n".join([gap + words.summary(totals), *tables]))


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
                type=methods_in,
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
