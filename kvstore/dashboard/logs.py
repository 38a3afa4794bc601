"""The Raft logs of a local cluster, for the page that breaks it."""

import asyncio
from typing import Final

from kvstore.client import ClientError
from kvstore.dashboard.arguments import Arguments, Json
from kvstore.dashboard.catalogue import Faults
from kvstore.dashboard.store import Store

_PERMISSION_S: Final = 0.5


async def page(faults: Faults, store: Store, _: Arguments) -> Json:
    """The logs come from files, so their keys are shown only to a user who may read all keys."""
    try:
        async with asyncio.timeout(_PERMISSION_S):
            await store.get(b"", prefix=True, count_only=True, serializable=True)
        shows_keys = True
    except ClientError, TimeoutError:
        shows_keys = False
    return await asyncio.to_thread(faults.logs, shows_keys) | {"shows_keys": shows_keys}
