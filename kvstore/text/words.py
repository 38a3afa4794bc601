"""Format numbers and untrusted text for reports and the terminal."""

import math
import re
from typing import Final

from kvstore.text.kube.objects import decode

_ANSI: Final = re.compile(r"\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[()][0-9A-Z])")
_CONTROL: Final = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""Characters that move the cursor, reverse the text after them, or cannot be encoded."""
_UNITS: Final = ("B", "kB", "MB", "GB", "TB", "PB", "EB")


def printable(text: str | bytes, limit: int | None = None) -> str:
    """Return text with control characters and invalid UTF-8 written as escapes (``\\xff``).

    Tabs and newlines stay. Text of more than `limit` characters loses its middle, and says so.
    """
    if isinstance(text, bytes):
        text = text.decode(errors="surrogateescape")
    if limit is not None and len(text) > limit:
        tail = limit // 4
        omitted = count(len(text) - limit, "character")
        text = f"{text[: limit - tail]} [{omitted} omitted] {text[len(text) - tail :]}"
    return _CONTROL.sub(_escaped, text)


def _escaped(found: re.Match[str]) -> str:
    code = ord(found[0])
    if 0xDC80 <= code <= 0xDCFF:  # a byte that was not UTF-8
        code -= 0xDC00
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"


def without_ansi(line: str | bytes) -> str:
    """Return a line of a program's output without its colour codes and line ending."""
    if isinstance(line, bytes):
        line = line.decode(errors="surrogateescape")
    return _ANSI.sub("", line).rstrip("\r\n")


def count(number: int, noun: str, plural: str = "") -> str:
    """Return "1 fault" or "1,200 faults"."""
    return f"{number:,} {noun if number == 1 else plural or noun + 's'}"


def duration(ns: float) -> str:
    """Return a length of time in the unit that suits it: "0.4 ms", "9 ms", "2.5 s"."""
    if ns >= 999.5e6:
        return f"{ns / 1e9:.1f} s"
    return f"{ns / 1e6:.0f} ms" if ns >= 9.5e6 else f"{round(ns / 1e6, 3):.2g} ms"


def human_bytes(size: int) -> str:
    """Return a size as etcd's tools print it: units of 1000, one decimal below 10."""
    if size < 10:
        return f"{size} B"
    unit = int(math.log10(size)) // 3
    value = math.floor(size / 1000**unit * 10 + 0.5) / 10
    return f"{value:.1f} {_UNITS[unit]}" if value < 10 else f"{value:.0f} {_UNITS[unit]}"


def quoted(data: bytes, limit: int = 60) -> str:
    """Return a key or value on one line and in quotes, without its middle if it is long."""
    if len(data) > limit:
        data = data[: limit * 2 // 3] + "…".encode() + data[-limit // 3 :]
    return '"' + printable(data).replace("\n", "\\n").replace("\t", "\\t") + '"'


def value_words(key: bytes, value: bytes) -> str:
    """Return a value in quotes. For a Kubernetes object, return only its kind and name."""
    stored = decode(key, value)
    return quoted(value) if stored is None else f"({quoted(stored.title.encode(), 120)[1:-1]})"


def keys_words(key: bytes, range_end: bytes) -> str:
    """Describe a key, a prefix or a range for a message."""
    if not range_end:
        return quoted(key)
    if range_end == b"\0":
        return "all keys" if key in (b"", b"\0") else f"the keys from {quoted(key)}"
    stem = key.rstrip(b"\xff")
    if stem and range_end == stem[:-1] + bytes([stem[-1] + 1]):
        return f"prefix {quoted(key)}"
    return f"{quoted(key)} to {quoted(range_end)}"
