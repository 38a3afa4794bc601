"""Reads the records of a JSON file of any size, however an editor or jq has laid it out.

The file is a sequence of values. An array stands for its elements, and a response of etcdctl for
its ``kvs``. Only one record at a time is in memory.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from typing import Any, BinaryIO, Final

CHUNK_BYTES: Final = 1 << 18
MAX_RECORD_CHARACTERS: Final = 1 << 30
"""Six characters for each byte of the largest value that a server can be made to accept."""
_SPACE: Final = re.compile(r"[ \t\r\n\ufeff]*")
"""Files that were joined have a byte order mark in the middle."""
_RESPONSE: Final = re.compile(r'\{\s*"(header|kvs|count|more)"')
_AHEAD: Final = 4096
"""Characters that are read before a value's kind, or a cut-off token, is judged."""


class BadFile(Exception):
    """The text names the line and the cause."""


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("a field occurs twice")
    return found


class Reader:
    """A file in UTF-8, UTF-16 or UTF-32."""

    def __init__(self, file: BinaryIO) -> None:
        self._file, self._json = file, json.JSONDecoder(object_pairs_hook=_unique)
        first = file.read(4)
        self._encoding = json.detect_encoding(first)
        self._decoder = codecs.getincrementaldecoder(self._encoding)()
        self._text, self._at, self._line, self._ended = "", 0, 1, False
        self._decode(first)

    def records(self) -> Iterator[tuple[int, Any]]:
        """Yield each record with the number of its first line. Raises BadFile."""
        while self._peek():
            yield from self._records()

    def _records(self) -> Iterator[tuple[int, Any]]:
        if self._peek() == "[":
            for _ in self._items("[]"):
                yield self._value()
        elif _RESPONSE.match(self._text, self._at):
            for _ in self._items("{}"):
                _, name = self._value()
                self._expect(":")
                if name == "kvs" and self._peek() != "n":  # jq prints null for a missing list
                    for _ in self._items("[]"):
                        yield self._value()
                elif self._value()[1] is True and name == "more":
                    raise self._bad('"more" is true, so etcdctl has printed only some of the keys')
        else:
            yield self._value()

    def _items(self, brackets: str) -> Iterator[None]:
        """Yield before each item between two brackets."""
        self._expect(brackets[0])
        while self._peek() != brackets[1]:
            yield
            if self._peek() != brackets[1]:
                self._expect(",")
        self._expect(brackets[1])

    def _expect(self, character: str) -> None:
        if (found := self._peek()) != character:
            raise self._bad(f"expected {character!r}, not {repr(found) if found else 'the end'}")
        self._at += 1

    def _value(self) -> tuple[int, Any]:
        self._peek()
        while True:
            try:
                value, end = self._json.raw_decode(self._text, self._at)
            except json.JSONDecodeError as error:
                cut_off = error.msg.startswith("Unterminated") or error.pos + _AHEAD > len(
                    self._text
                )
                if cut_off and not self._ended and len(self._text) < MAX_RECORD_CHARACTERS:
                    self._read()
                    continue
                self._advance(error.pos)
                raise self._bad(f"this is not JSON ({error.msg.removesuffix(' at')})") from None
            except (ValueError, RecursionError) as error:
                raise self._bad(str(error)) from None
            line = self._line
            self._advance(end)
            return line, value

    def _peek(self) -> str:
        """Skip space, and return the next character; "" at the end."""
        while True:
            if space := _SPACE.match(self._text, self._at):
                self._advance(space.end())
            if self._ended or self._at + _AHEAD <= len(self._text):
                return self._text[self._at : self._at + 1]
            self._read()

    def _advance(self, to: int) -> None:
        self._line += self._text.count("\n", self._at, to)
        self._at = to

    def _read(self) -> None:
        self._text, self._at = self._text[self._at :], 0
        self._decode(self._file.read(max(CHUNK_BYTES, len(self._text))))

    def _decode(self, data: bytes) -> None:
        self._ended = not data
        try:
            self._text += self._decoder.decode(data, self._ended)
        except UnicodeDecodeError as error:
            self._advance(len(self._text))
            self._line += error.object[: error.start].count(b"\n")
            name = self._encoding.removesuffix("-sig").upper()
            raise self._bad(f"this is not {name}; expected JSON in UTF-8 or UTF-16") from None

    def _bad(self, why: str) -> BadFile:
        return BadFile(f"line {self._line}: {why}")
