"""Keep memory that large requests and answers have used.

By default, the C library returns it to the system after each of them. The next one then pays for
new pages: a tenth of the time of a put of 1 MiB, and more of a range of 1,000 keys.
"""

from __future__ import annotations

from typing import Final

from kvstore.system.libc import set_malloc_thresholds

KEPT_BYTES: Final = 64 << 20
"""Maximum of free memory at the end of the heap."""
LARGE_BYTES: Final = 4 << 20
"""Size from which memory is returned at once: larger than a request may be."""


def keep_freed_memory() -> bool:
    """Set this for the whole process. Returns False if the C library has no such settings."""
    return set_malloc_thresholds(KEPT_BYTES, LARGE_BYTES)
