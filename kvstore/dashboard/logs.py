"""The Raft logs of a local cluster, for the page that breaks it."""

import asyncio
from typing import Final

from kvstore.client import ClientError, Unavailable
from kvstore.dashboard.arguments import Arguments, Json
from kvstore.dashboard.catalogue import Faults
from kvstore.dashboard.store import Store

_PERMISSION_S: Final = 0.5


class RaftLogs:
    """The logs come from files, so their keys are shown only to a user who may read all keys."""

    def __init__(self, faults: Faults, store: Store) -> None:
        self._faults = faults
        self._store = store
        self._shows_keys = False

    async def page(self, _: Arguments) -> Json:
        try:
            async with asyncio.timeout(_PERMISSION_S):
                await self._store.get(b"", prefix=True, count_only=True, serializable=True)
            self._shows_keys = True
        except Unavailable, TimeoutError:
            pass  # the last answer stands, because faults are what this page is for
        except ClientError:
            self._shows_keys = False
        shows_keys = self._shows_keys
        return await asyncio.to_thread(self._faults.logs, shows_keys) | {"shows_keys": shows_keys}
