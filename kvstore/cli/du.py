"""``kvstore du``: prints the database's space usage by prefix and by key."""

import asyncio
import sys
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from typing import Any, Final

from kvstore.cli.actions import Action, BadArguments, Invocation, option
from kvstore.cli.meter import progress_on
from kvstore.client import AsyncClient
from kvstore.client.history import REPLAY_OPTIONS
from kvstore.client.settings import Settings
from kvstore.dashboard.monitor.usage import ROWS, Row, Usage, measure
from kvstore.server.snapshot.progress import Progress
from kvstore.system.console import encode_word
from kvstore.text.printable import printable
from kvstore.text.table import table
from kvstore.text.words import count, human_bytes


async def _measure(settings: Settings, prefix: bytes, rows: int, progress: Progress) -> Usage:
    for_replay: Any = replace(settings, options=(*settings.options, *REPLAY_OPTIONS))
    async with AsyncClient(for_replay) as client:  # the public signature does not offer `Settings`
        return await measure(client, prefix, rows, progress)


def _du(call: Invocation) -> None:
    if call.options.limit < 1:
        raise BadArguments("--limit must be 1 or more")
    settings = call.settings
    prefix = encode_word("".join(call.words))
    with progress_on(sys.stderr, "versions") as progress:
        usage = asyncio.run(_measure(settings, prefix, call.options.limit, progress))
    call.show("\n\n".join(_parts(usage)), asdict(usage))


def _table(heading: str, rows: Sequence[Row]) -> str:
    cells = [
        (
            human_bytes(row.live_bytes),
            human_bytes(row.history_bytes),
            f"{row.keys:,}",
            f"{row.old_versions:,}",
            printable(row.name) or '""',
        )
        for row in rows
    ]
    return table([("LIVE", "HISTORY", "KEYS", "OLD VERSIONS", heading), *cells])


def _parts(usage: Usage) -> Iterator[str]:
    if usage.prefixes:
        yield _table("PREFIX", usage.prefixes)
    if usage.keys:
        yield _table("KEY", usage.keys)
    total = usage.total
    lines = [
        f"In all: {human_bytes(total.live_bytes)} in {count(total.keys, 'key')},"
        f" and {human_bytes(total.history_bytes)} of history"
        f" from revision {usage.oldest_revision:,} to {usage.revision:,}."
    ]
    if usage.db_bytes is not None and usage.free_bytes is not None:
        after = human_bytes(usage.free_bytes + usage.compactable_bytes)
        lines += [
            f"The database has {human_bytes(usage.db_bytes)}.",
            f"kvstore defrag --cluster would free {human_bytes(usage.free_bytes)}.",
            f"After kvstore compaction --physical now, it would free about {after}"
            + (", or more with the history of other prefixes." if total.name else "."),
        ]
    yield "\n".join(lines)


ACTIONS: Final = {
    "du": Action(
        _du,
        "[PREFIX]",
        "Show which prefixes and keys fill the database, and how much space could be freed. This"
        " command reads all values and history under PREFIX.",
        (
            option(
                "-n",
                "--limit",
                type=int,
                default=ROWS,
                text=f"number of rows in each table (default: {ROWS})",
            ),
        ),
    )
}
