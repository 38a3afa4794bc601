"""Earlier versions of a key, and deleted keys.

Versions are read backwards, one request each, so a long history costs only what is shown. A
deletion leaves nothing to read: finding one makes the server replay its history.
"""

import asyncio
import contextlib
from collections import OrderedDict, deque
from collections.abc import AsyncIterator
from itertools import pairwise
from typing import Final

from kvstore.dashboard.arguments import Arguments, Json, Refused, text
from kvstore.dashboard.monitor.commands import on_key
from kvstore.dashboard.objects import summary
from kvstore.dashboard.store import Store, View

VERSIONS: Final = 20
CHEAP_REVISIONS: Final = 20_000
"""Most revisions that are searched for deletions without the user asking for it."""
REPLAY_S: Final = 60.0
MAX_DELETED_KEYS: Final = 500
_CONCURRENT_READS: Final = 50


async def versions(store: Store, arguments: Arguments) -> Json:
    """List a key's versions and deletions, newest first, from revision `cursor` (0: now) back."""
    key = arguments.key()
    view = await store.view(key)
    at = min(arguments.number("cursor") or view.newest, view.newest)
    rows: list[Json] = []
    deletions: deque[int] | None = None
    needs_replay = False
    values: list[bytes] = []
    while at >= view.oldest and len(rows) < VERSIONS:
        if kvs := (await view.get(key, revision=at)).kvs:
            at = kvs[0].mod_revision
            value = kvs[0].value
            row = {"version": kvs[0].version, "size": len(value)}
        else:
            if deletions is None:
                cheap = at - view.oldest <= CHEAP_REVISIONS and not view.stale
                if needs_replay := not (cheap or arguments.flag("replay")):
                    break
                deletions = await _deletions_of(store, key, view.oldest, at)
            if not deletions:
                at = 0
                break
            at = deletions.pop()
            value = b""
            row = {"version": 0}
        values.append(value)
        # A value from before the compaction is readable only from the compact revision on.
        rows.append(row | {"revision": at, "read_at": max(at, view.oldest)})
        at -= 1
    await asyncio.to_thread(_add_previews, key, rows, values)
    return {
        "view": view.json(),
        "rows": rows,
        "cursor": at if at >= view.oldest else None,
        "needs_replay": needs_replay,
        "command": on_key("watch", text(key), f"--rev={view.oldest}"),
    }


def _add_previews(key: bytes, rows: list[Json], values: list[bytes]) -> None:
    for row, (value, earlier) in zip(rows, pairwise([*values, b""]), strict=True):
        if row["version"]:
            row["preview"] = summary(key, earlier if row["version"] > 1 else None, value)


async def _deletions_of(store: Store, key: bytes, after: int, until: int) -> deque[int]:
    revisions: deque[int] = deque(maxlen=VERSIONS)
    replay = store.deletions(key, after, until, prefix=False)
    async with replay_timeout(), contextlib.aclosing(replay):
        async for kv in replay:
            revisions.append(kv.mod_revision)
    return revisions


async def was_deleted(store: Store, arguments: Arguments) -> Json:
    """Say whether a key may have been deleted between the revisions `after` and `until`."""
    after = arguments.number("after", required=True)
    until = arguments.number("until", required=True)
    maybe = until - after > CHEAP_REVISIONS
    return {"maybe": maybe or bool(await _deletions_of(store, arguments.key(), after, until))}


async def deleted_keys(store: Store, arguments: Arguments) -> Json:
    """List the most recently deleted keys under a prefix that contain a text and are still gone."""
    prefix = arguments.data("prefix")
    query = text(arguments.data("text")).casefold()
    view = await store.view(prefix, arguments.number("revision"))
    deleted_at: OrderedDict[bytes, int] = OrderedDict()
    complete = True
    replay = store.deletions(prefix, view.oldest, view.revision, prefix=True)
    async with replay_timeout(), contextlib.aclosing(replay):
        async for kv in replay:
            if query in text(kv.key).casefold():
                deleted_at[kv.key] = kv.mod_revision
                deleted_at.move_to_end(kv.key)
            if len(deleted_at) > MAX_DELETED_KEYS:
                deleted_at.popitem(last=False)
                complete = False
    gone = await _missing(view, list(reversed(deleted_at)))
    return {
        "view": view.json(),
        "rows": [{"key": text(key), "revision": deleted_at[key]} for key in gone],
        "complete": complete,
        "command": on_key("watch", text(prefix), "--prefix", f"--rev={view.oldest}"),
    }


async def _missing(view: View, keys: list[bytes]) -> list[bytes]:
    missing: list[bytes] = []
    for start in range(0, len(keys), _CONCURRENT_READS):
        batch = keys[start : start + _CONCURRENT_READS]
        responses = await asyncio.gather(*(view.get(key, count_only=True) for key in batch))
        missing += (
            key for key, response in zip(batch, responses, strict=True) if not response.count
        )
    return missing


@contextlib.asynccontextmanager
async def replay_timeout() -> AsyncIterator[None]:
    """Refuse the request if the block takes longer than `REPLAY_S`."""
    try:
        async with asyncio.timeout(REPLAY_S):
            yield
    except TimeoutError:
        message = f"The cluster did not replay its history within {REPLAY_S:g} s."
        raise Refused(504, message) from None
