"""All faults by name. ``kvstore fault`` and the reference read their signatures and docstrings."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvstore.testing.faults import calls, links, members, rollback, store
from kvstore.testing.faults.injection import Injection

_FAULTS: Final[tuple[Callable[..., Injection], ...]] = (
    members.kill,
    members.restart,
    members.pause,
    links.partition,
    links.cut,
    links.slow,
    calls.lose_answer,
    calls.fail,
    calls.delay,
    calls.silence_watch,
    calls.compact_watch,
    calls.expire_tokens,
    store.expire_lease,
    store.nospace,
    rollback.rollback,
)
CATALOGUE: Final = {fault.__name__.replace("_", "-"): fault for fault in _FAULTS}
