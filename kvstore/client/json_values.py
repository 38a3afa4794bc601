"""Encode and decode stored values as JSON."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, SupportsIndex

from kvstore.client.values import Data, encode, finished
from kvstore.pb import rpc_pb2

if TYPE_CHECKING:
    from kvstore.client.kv import AsyncKV


def dump(value: object) -> bytes:
    """Encode strict JSON. Raises TypeError or ValueError for values such as sets and NaN."""
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def load(key: Data, value: Data) -> Any:
    """Decode a JSON value. Raises a ValueError that names the key."""
    try:
        return json.loads(encode(value))
    except (ValueError, RecursionError) as error:
        raise ValueError(f"the value of {key!r} is not JSON: {error}") from None


class AsyncJson:
    """The `json` attribute of a client or lock, which encodes and decodes values as JSON."""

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
        """Write a value as JSON, and return etcd's response.

        Raises:
            TypeError: JSON cannot represent the value's type.
            ValueError: the value contains NaN or infinity.
        """
        return await self._kv.put(key, dump(value), lease=lease, ttl=ttl)

    async def value(self, key: Data, default: Any = None) -> Any:
        """Return a key's decoded value, or `default` if the key is missing.

        Raises:
            ValueError: the stored value is not JSON.
        """
        value = await self._kv.value(encode(key))
        return default if value is None else load(key, value)

    async def update(
        self, key: Data, function: Callable[[Any], object], default: Any = None
    ) -> Any:
        """Atomically replace a value with ``function(value)``, and return the new value.

        If the key is missing, the function gets a copy of `default`. After a conflict with another
        writer, the function is called again.

        Raises:
            ValueError: the stored value is not JSON.
            TypeError: the function returned None.
        """

        def change(old: bytes | None) -> bytes:
            if (new := function(load(key, dump(default) if old is None else old))) is None:
                raise TypeError("the function must return the new value, and it returned None")
            return dump(finished(new))

        return load(key, await self._kv.update(encode(key), change))
