"""What recipes share: checks, and waiting on a watch until a deadline or the loss of a lease."""

from __future__ import annotations

import contextlib
import math
from typing import TYPE_CHECKING, Final, Unpack

from kvstore.client.errors import Compacted, RolledBack
from kvstore.client.fields import EventFields
from kvstore.client.loss import LossState
from kvstore.client.values import Data, encode
from kvstore.system.clock import monotonic

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient

CHECK_S: Final = 0.5
"""How often a waiter checks whether its lease is lost. The check is local, with no RPC."""


def prefix_of(name: Data) -> bytes:
    if not encode(name, "name"):
        raise ValueError("the name must not be empty")
    return encode(name) + b"/"


def foreign_key(key: bytes, recipe: str) -> ValueError:
    """Return the error for a key that is in a recipe's way, and that no such recipe wrote."""
    return ValueError(f"{key!r} belongs to no {recipe} of this name: use another name")


def require_count(what: str, count: int) -> None:
    if type(count) is not int or count < 1:
        raise ValueError(f"{what} must be a whole number from 1 on, not {count!r}")


async def wait_for_change(
    client: AsyncClient,
    key: bytes,
    after: int,
    lost: LossState,
    deadline: float = math.inf,
    **fields: Unpack[EventFields],
) -> None:
    """Wait until the keys may have changed since revision `after`, `lost` is set, or time is up."""
    with contextlib.suppress(Compacted, RolledBack):
        async with client.events(key, start_revision=after + 1, **fields) as events:
            while not lost and (left_s := deadline - monotonic()) > 0:
                if await events.poll(min(left_s, CHECK_S)):
                    return
