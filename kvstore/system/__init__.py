"""Everything that differs between operating systems: Linux, with glibc or musl, and macOS.

Other code uses only what POSIX offers everywhere, or asks `needs_linux` first. These modules look
for a facility, not for the name of a system, so their fallbacks can be tested on Linux.
"""

from __future__ import annotations

from kvstore.system import procfs


def needs_linux(what: str) -> str:
    """Return why something that only Linux offers is unavailable here, "" on Linux."""
    return "" if procfs.mounted() else f"{what} needs Linux with /proc"
