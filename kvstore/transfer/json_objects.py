"""Reads the records of a JSON file of any size, however an editor or jq has laid it out.

The file is a sequence of values. An array stands for its elements, and a response of etcdctl for
its ``kvs``. Only one record at a time is in memory. Any other file is left to `mappings`.
"""

import codecs
import json
import re
from collections.abc import Iterator
from itertools import count
from typing import Any, BinaryIO, Final

CHUNK_BYTES: Final = 1 << 18
MAX_RECORD_CHARACTERS: Final = 1 << 30
"""Longest record: the largest value that a server can accept, at six JSON characters per byte."""
UNFINISHED_SENTINEL: Final = "!"
"""Replaces the first brace of a file while an export writes it."""
FAILED_RECORD: Final = '{"error": "the export failed, so keys are missing"}'
_INCOMPLETE: Final = re.compile(f'{UNFINISHED_SENTINEL}"key|{re.escape(FAILED_RECORD)}')
_SPACE: Final = re.compile(r"[ \t\r\n\ufeff]*")
"""Whitespace, and the byte order marks that concatenated files have in the middle."""
_RESPONSE_FIELDS: Final = ("header", "kvs", "count", "more")
_RESPONSE: Final = re.compile(rf'\{{\s*"({"|".join(_RESPONSE_FIELDS)})"')
_LISTING: Final = re.compile(
    r'\[|\{(\s*"(count|more)"\s*:\s*"?\w+"?\s*,)*\s*("kvs"\s*:\s*[\[n]'
    r'|"header"\s*:\s*\{\s*(\}|"(cluster_id|member_id|revision|raft_term)"))'
)
"""The beginning of an array or a response. A mapping, too, may have a key such as "count"."""
_UNQUOTED_KEY: Final = re.compile(r"\{\s*[\w']")
_RECORD_FIELDS: Final = frozenset(
    {"key", "key_base64", "value", "value_base64", "create_revision", "mod_revision"}
)
_LOOKAHEAD: Final = 4096
"""Characters to buffer, enough to recognise a value's kind or a truncated token."""


class BadFile(ValueError):
    """The file cannot be imported. The message names the line and the cause."""


def _is_record(fields: dict[str, Any]) -> bool:
    """Tell a record from a mapping. One with a misspelt field must be refused, not imported."""
    known = len(fields.keys() & _RECORD_FIELDS)
    return known > 1 or (known == 1 and len(fields) <= len(("key", "value")))


def _reject_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("a field occurs twice")
    return fields


class Reader:
    """An incremental reader of a JSON file in UTF-8, UTF-16 or UTF-32."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._json = json.JSONDecoder(object_pairs_hook=_reject_duplicates)
        first = file.read(4)
        self._decoder = codecs.getincrementaldecoder(json.detect_encoding(first))()
        self._text = ""
        self._position = 0
        self._line = 1
        self._ended = False
        self._decode(first)

    def at_end(self) -> bool:
        """Return whether only whitespace is left. Raises BadFile."""
        return self._after_space(self._position) == len(self._text)

    def mapping(self) -> tuple[str, bool] | None:
        """Return the whole text and whether it is JSON, unless it has records. Raises BadFile."""
        start = self._after_space(0)
        if self.at_end() or any(each.match(self._text, start) for each in (_INCOMPLETE, _LISTING)):
            return None
        is_json = self._text[start] == "{"
        if _UNQUOTED_KEY.match(self._text, start):
            self._advance(start)
            raise self._error("this is not JSON. If it is YAML, begin the file with the line ---")
        if is_json:
            fields, end = self._decoded(json.JSONDecoder(parse_int=str), start)
            if _is_record(fields) or self._after_space(end) < len(self._text):
                return None
        while not self._ended:
            self._read()
        return self._text, is_json

    def records(self) -> Iterator[tuple[int, int, Any]]:
        """Yield (listing number, first line number, record) for each record. Raises BadFile.

        Each array and each response is a listing. The records outside of them are listing 0.
        """
        listings = count(1)
        while first := self._peek():
            if _INCOMPLETE.match(self._text, self._position):
                raise self._error("the export did not finish, so keys are missing; export again")
            if first == "[":
                yield from self._array(next(listings))
            elif _RESPONSE.match(self._text, self._position):
                yield from self._response(next(listings))
            else:
                yield 0, *self._value()

    def _array(self, listing: int) -> Iterator[tuple[int, int, Any]]:
        for _ in self._items("[]"):
            yield listing, *self._value()

    def _response(self, listing: int) -> Iterator[tuple[int, int, Any]]:
        fields = {}
        has_keys = False
        for _ in self._items("{}"):
            _, name = self._value()
            self._expect(":")
            if name == "kvs" and self._peek() != "n":  # jq prints null for a missing list
                for record in self._array(listing):
                    has_keys = True
                    yield record
            else:
                fields[str(name)] = self._value()[1]
        if fields.get("more") is True:
            raise self._error('"more" is true, so etcdctl has printed only some of the keys')
        if has_keys:
            return
        if fields.get("count") not in (None, 0, "0"):
            raise self._error("this listing counts keys but has none, as with --count-only")
        if other := fields.keys() - _RESPONSE_FIELDS:
            raise self._error(f"this is not the output of get: it has {min(other)!r} and no keys")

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
            raise self._error(f"expected {character!r}, not {repr(found) if found else 'the end'}")
        self._position += 1

    def _value(self) -> tuple[int, Any]:
        self._peek()
        value, end = self._decoded(self._json)
        line = self._line
        self._advance(end)
        return line, value

    def _decoded(self, decoder: json.JSONDecoder, offset: int = 0) -> tuple[Any, int]:
        """Return the value that begins `offset` after the position, and the index of its end."""
        while True:
            try:
                return decoder.raw_decode(self._text, self._position + offset)
            except json.JSONDecodeError as error:
                cut_off = error.msg.startswith("Unterminated") or error.pos + _LOOKAHEAD > len(
                    self._text
                )
                if cut_off and not self._ended and len(self._text) < MAX_RECORD_CHARACTERS:
                    self._read()
                    continue
                self._advance(error.pos)
                why = f"this is not JSON ({error.msg.removesuffix(' at')})"
                if self._ended and "\n" not in self._text[self._position :]:
                    why += "; the file may be cut off, as by an export that did not finish"
                raise self._error(why) from None
            except RecursionError:
                raise self._error("this JSON is nested too deeply") from None
            except ValueError as error:
                raise self._error(str(error)) from None

    def _after_space(self, start: int) -> int:
        """Like `_peek`, but return an index and consume nothing. Nothing may be consumed yet."""
        while (space := _SPACE.match(self._text, start)) and not self._ended:
            if space.end() + _LOOKAHEAD <= len(self._text):
                break
            self._read()
        return space.end() if space else start

    def _peek(self) -> str:
        """Skip whitespace, and return the next character, or "" at the end of the file."""
        while True:
            if space := _SPACE.match(self._text, self._position):
                self._advance(space.end())
            if self._ended or self._position + _LOOKAHEAD <= len(self._text):
                return self._text[self._position : self._position + 1]
            self._read()

    def _advance(self, to: int) -> None:
        self._line += self._text.count("\n", self._position, to)
        self._position = to

    def _read(self) -> None:
        self._text, self._position = self._text[self._position :], 0
        self._decode(self._file.read(max(CHUNK_BYTES, len(self._text))))

    def _decode(self, data: bytes) -> None:
        self._ended = not data
        try:
            self._text += self._decoder.decode(data, self._ended)
        except UnicodeDecodeError as error:
            self._advance(len(self._text))
            self._line += error.object[: error.start].count(b"\n")
            name = error.encoding.upper()
            raise self._error(f"this is not {name}; save the file as UTF-8") from None

    def _error(self, why: str) -> BadFile:
        return BadFile(f"line {self._line}: {why}")
