"""Values as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, SupportsIndex

from kvstore.client.values import Data, encode, finished
from kvstore.pb import rpc_pb2

if TYPE_CHECKING:
    from kvstore.client.kv import AsyncKV


def dump(value: object) -> bytes:
    """Raises TypeError or ValueError for what other languages could not read."""
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def load(key: Data, value: Data) -> Any:
    """Raises ValueError, which names the key."""
    try:
        return json.loads(encode(value))
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the value of {key!r} is not JSON: {error}") from None


class AsyncJson:
    """The methods of a client or lock whose values are JSON."""

    def __init__(self, kv: AsyncKV) -> None:
        self._kv = kv

    async def put(
        self,
        key: Data,
        value: object,
        *,
        lease: SupportsIndex | None = None,
        ttl: float | None = None,
    ) -> rpc_pb2.PutResponse:
        """Write one key."""
        return await self._kv.put(key, dump(value), lease=lease, ttl=ttl)

    async def value(self, key: Data, default: Any = None) -> Any:
        """Return a key's value, or `default` if the key is missing."""
        value = await self._kv.value(encode(key))
        return default if value is None else load(key, value)

    async def update(
        self, key: Data, function: Callable[[Any], object], default: Any = None
    ) -> Any:
        """Replace a value with ``function(value)``, and return the new one.

        A missing key gives the function a copy of `default`. After a conflict, it is called again.
        """

        def change(old: bytes | None) -> bytes:
            if (new := function(load(key, dump(default) if old is None else old))) is None:
                raise TypeError("the function must return the new value, and it returned None")
            return dump(finished(new))

        return load(key, await self._kv.update(encode(key), change))
