"""Sends the newest calls and their totals to the page Calls."""

import contextlib
from argparse import ArgumentTypeError
from collections import deque
from collections.abc import AsyncGenerator
from time import monotonic
from typing import Final

from kvstore.client.settings import Settings
from kvstore.dashboard.arguments import Arguments, Json, Refused, text
from kvstore.dashboard.calls import words
from kvstore.dashboard.calls.call import Call, Filter, methods_in
from kvstore.dashboard.calls.feed import CannotMonitor, Feed
from kvstore.dashboard.calls.totals import ROWS
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.monitor.commands import on_key, shell_word
from kvstore.text.quantities import seconds_or_zero

LINES: Final = 200
REFRESH_S: Final = 1.0


async def live(
    settings: Settings, cluster: ClusterMonitor, arguments: Arguments
) -> AsyncGenerator[Json]:
    """Yield the page's whole content, again and again. Raises Refused."""
    fields = {name: text(arguments.data(name)) for name in ("method", "client", "slower-than")}
    flags = [f"--{name}={shell_word(value)}" for name, value in fields.items() if value]
    flags += [f"--{name}" for name in ("failed", "values") if arguments.flag(name)]
    prefix = arguments.data("prefix")
    command = (
        on_key("monitor", text(prefix).partition("\0")[0], *flags)
        if prefix
        else " ".join(["kvstore monitor", *flags])
    )
    newest = deque[Call | str](maxlen=LINES)
    try:
        methods = frozenset(methods_in(fields["method"]))
        least_s = seconds_or_zero(fields["slower-than"] or "0")
        selected = Filter(prefix, methods, fields["client"], arguments.flag("failed"), least_s)
        feed = Feed(settings, cluster, selected, values=arguments.flag("values"))
        async with contextlib.aclosing(feed):
            await feed.start()
            while True:
                totals = feed.totals(ROWS)
                yield {
                    "command": command,
                    "lines": [e if isinstance(e, str) else words.line(e) for e in newest],
                    "summary": words.summary(totals),
                    "tables": words.tables(totals),
                }
                feed.refresh_watches()
                due = monotonic() + REFRESH_S
                while monotonic() < due:
                    calls, notices = await feed.read()
                    newest.extendleft([*calls[-LINES:], *map(words.notice, notices)])
    except (ArgumentTypeError, CannotMonitor) as error:
        raise Refused(400, f"Cannot monitor: {error}.") from None
