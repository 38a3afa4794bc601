"""Check a whole database as bbolt's own `check` does, and a little more strictly.

Each page up to the high water mark must be either reachable exactly once or free, and keys must
ascend everywhere (the reader checks that). This takes one pass over all keys.
"""

from __future__ import annotations

from kvstore.server.bbolt.errors import BoltDamaged
from kvstore.server.bbolt.layout import BUCKET_FLAG
from kvstore.server.bbolt.page import Page
from kvstore.server.bbolt.reader import Bucket, Database, Visit

_UNSEEN, _REACHED, _FREE = range(3)


def check(database: Database) -> None:
    """Raise `BoltDamaged` for the first error found."""
    states = bytearray(database.meta.high_water)
    states[0] = states[1] = _REACHED

    def visit(page: Page) -> None:
        for number in range(page.number, page.number + page.pages):
            if states[number] == _FREE:
                raise BoltDamaged(number, "it is in use and on the freelist")
            if states[number] == _REACHED:
                raise BoltDamaged(number, "it is in use twice")
            states[number] = _REACHED

    free = database.free_pages()
    if free is not None:
        visit(database.freelist_page())
    for number in free or ():
        if number >= len(states) or states[number] != _UNSEEN:
            raise BoltDamaged(database.meta.freelist, f"page {number} cannot be free")
        states[number] = _FREE
    _walk(database.root, visit)
    if free is not None and _UNSEEN in states:
        raise BoltDamaged(states.index(_UNSEEN), "it is neither in use nor on the freelist")


def _walk(bucket: Bucket, visit: Visit) -> None:
    for page, elements in bucket.leaves(visit):
        for _, value, flags in elements:
            if flags & BUCKET_FLAG:
                _walk(bucket.nested(page, value), visit)
