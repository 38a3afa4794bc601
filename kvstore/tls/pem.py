"""Rewrite PEM files that Go reads, so that OpenSSL, grpcio and `cryptography` read them too.

Go ignores all white space within a block, and skips a damaged block. The others take an empty line
for the end of a block's headers, and give up at the first damage.
"""

import base64
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from kvstore.system import WINDOWS

_BEGIN: Final = re.compile(rb"(?=-----BEGIN )")
_BLOCK: Final = re.compile(
    rb"(-----BEGIN ([^-\n]+)-----)([ \t\r]*\n.*?)(^-----END \2-----.*)", re.DOTALL | re.MULTILINE
)
_USUAL_BODY: Final = re.compile(rb"\r?\n([A-Za-z0-9+/=]+\r?\n)+")


def tidied(pem: bytes, *, keep_damage: bool = False) -> bytes:
    """Return `pem` with each block in the usual layout. A usual file stays as it is."""
    before, *pieces = _BEGIN.split(pem)
    return before + b"".join(_tidied(each) or (each if keep_damage else b"") for each in pieces)


def split_blocks(pem: bytes) -> list[bytes]:
    """Cut `pem` before each block. The pieces add up to the whole, comments included."""
    return _BEGIN.split(pem)


def is_damaged(pem: bytes) -> bool:
    return not all(map(_tidied, _BEGIN.split(pem)[1:]))


def _tidied(piece: bytes) -> bytes | None:
    """Tidy one block and the text after it. Return None if the block is damaged."""
    if not (block := _BLOCK.match(piece)):
        return None
    begin, _, body, end = block.groups()
    if b":" in body:  # the headers of an encrypted key, which its reader will name
        return piece
    try:
        content = base64.b64decode(b"".join(body.split()), validate=True)
    except ValueError:
        return None
    if _USUAL_BODY.fullmatch(body):
        return piece
    return b"%s\n%s%s" % (begin, base64.encodebytes(content), end)


@contextmanager
def tidied_path(path: str, *, keep_damage: bool = False) -> Iterator[str]:
    """Yield a path from which OpenSSL can read the tidied file once. Raises OSError."""
    pem = Path(path).read_bytes()
    tidy = tidied(pem, keep_damage=keep_damage)
    if tidy == pem:  # make no needless copy of a private key
        yield path
        return
    # Imported late, because it loads `tempfile`, which would slow every command's start.
    from kvstore.system.files import readable_once, temporary_file

    with temporary_file(tidy) if WINDOWS else readable_once(tidy) as copy:
        yield copy
