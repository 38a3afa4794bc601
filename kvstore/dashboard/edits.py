"""Changes keys. A change names what the user saw, and fails if that is outdated."""

from kvstore.client import Delete, Key, Put
from kvstore.dashboard.arguments import Arguments, Json, Refused, text
from kvstore.dashboard.keys import describe
from kvstore.dashboard.monitor import commands
from kvstore.dashboard.store import Store


async def put(store: Store, arguments: Arguments) -> Json:
    """Write a key, keeping its lease, if it still has the value `seen` at `expected` (0: none)."""
    key = arguments.key()
    value = arguments.data("value", required=True)
    expected = arguments.number("expected", required=True)
    change = Put(key, value, ignore_lease=bool(expected))
    revision = await _write_if_unchanged(store, key, expected, arguments.data("seen"), change)
    return {"revision": revision} | await put_command(arguments)


async def put_command(arguments: Arguments) -> Json:
    """Return the shell command that is equivalent to `put`, without running it."""
    key = text(arguments.key())
    value = text(arguments.data("value"))
    expected = arguments.number("expected")
    return {"command": commands.guarded_put(key, value, expected, keep_lease=bool(expected))}


async def delete(store: Store, arguments: Arguments) -> Json:
    """Delete a key if it still has the value `seen` at the mod revision `expected`."""
    key = arguments.key()
    expected = arguments.number("expected", required=True)
    revision = await _write_if_unchanged(store, key, expected, arguments.data("seen"), Delete(key))
    return {"revision": revision} | await delete_command(arguments)


async def delete_command(arguments: Arguments) -> Json:
    """Return the shell command that is equivalent to `delete`, without running it."""
    return {"command": commands.guarded_delete(text(arguments.key()), arguments.number("expected"))}


async def _write_if_unchanged(
    store: Store, key: bytes, expected: int, seen: bytes, change: Put | Delete
) -> int:
    # A restore reuses revisions, so the value must match too. Comparing it in the transaction would
    # put both values into one request, which would be too large for a large value.
    kvs = (await store.get(key)).kvs
    if not kvs or (kvs[0].mod_revision, kvs[0].value) == (expected, seen):
        if result := await store.txn(Key(key).mod_revision == expected, then=change):
            return result.revision
        kvs = (await store.get(key)).kvs
    what = "deleted" if not kvs else "changed" if expected else "created"
    message = f"This key was {what} in the meantime, so nothing was written."
    raise Refused(409, message, entry=describe(kvs[0]) if kvs else None)


async def count(store: Store, arguments: Arguments) -> Json:
    """Count the keys that `delete_prefix` would delete."""
    prefix = arguments.key("prefix")
    restores = await store.restores()
    response = await store.get(prefix, prefix=True, count_only=True)
    return {
        "count": response.count,
        "revision": response.header.revision,
        "restores": restores,
        "command": commands.on_key("del", text(prefix), "--prefix"),
    }


async def delete_prefix(store: Store, arguments: Arguments) -> Json:
    """Delete the keys under a prefix, unless one was created after they were counted."""
    prefix = arguments.key("prefix")
    counted_at = arguments.number("counted_at", required=True)
    if arguments.number("restores") != await store.restores():
        raise Refused(409, "The cluster was restored after the count, so nothing was deleted.")
    no_new_key = Key(prefix, prefix=True).create_revision <= counted_at
    result = await store.txn(no_new_key, then=Delete(prefix, prefix=True))
    if not result:
        raise Refused(409, "Keys were added after the count, so nothing was deleted.")
    command = commands.on_key("del", text(prefix), "--prefix")
    return {"revision": result.revision, "deleted": result.results[0], "command": command}
