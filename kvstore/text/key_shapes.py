"""Tells the parts of a key that a program has spelled out from its numbers and ids."""

import re
from typing import Final

_VARIABLE: Final = re.compile(rb"[0-9a-fA-F-]+")
_DIGIT: Final = re.compile(rb"[0-9]")


def key_shape(key: bytes, mark: bytes = b"") -> bytes:
    """Return a key with `mark` for its numbers and ids. The result identifies a call site."""
    return _VARIABLE.sub(lambda found: mark if _DIGIT.search(found[0]) else found[0], key)
