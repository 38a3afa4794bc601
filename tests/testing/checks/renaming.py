"""Renames the keys of a recording, word by word."""

import dataclasses
import re
import string

from kvstore.api.operations import Operation, Pair, Span
from kvstore.client import prefix_end
from kvstore.cluster.recording.run import Change

WORD = re.compile(rb"[0-9A-Za-z]+")
ALPHABETS = {
    "digits": string.digits,
    "letters": "ghijklmnopqrstuvwxyz",
    "hashes": string.hexdigits[:16],
}


class Renaming:
    """Gives each word of a key a drawn name, in keys and in values.

    A lease's ID stays, since clients name the key of a lock after it.
    """

    def __init__(self, random, alphabet, recording):
        leases = {form % change.lease for change in recording.changes for form in (b"%x", b"%d")}
        self._random, self._alphabet, self._leases = random, alphabet, leases
        self._names = {}

    def __call__(self, value):
        if isinstance(value, bytes):
            return WORD.sub(lambda found: self._word(found[0]), value)
        if isinstance(value, Span):
            return Span(self(value.key), self._end(*value))
        if isinstance(value, Pair):
            return Pair(self(value.key), self._text(value.value), value.revision)
        if dataclasses.is_dataclass(value):
            return dataclasses.replace(value, **self._fields(value))
        if isinstance(value, list | tuple):
            return getattr(value, "_make", type(value))(map(self, value))
        return value

    def _fields(self, value):
        fields = {each.name: self(getattr(value, each.name)) for each in dataclasses.fields(value)}
        if isinstance(value, Operation):
            fields["end"] = self._end(*value.span)
        if isinstance(value, Operation | Change):
            fields["value"] = self._text(value.value)
        return fields

    def _text(self, text):
        return text and self(text.encode(errors="replace")).decode()

    def _word(self, word):
        if word.lstrip(b"0") in self._leases - {b"0"}:
            return word
        if word not in self._names:
            self._names[word] = "".join(self._random.choices(self._alphabet, k=12)).encode()
        return self._names[word]

    def _end(self, key, end):
        prefixes = (key[:length] for length in range(len(key), 0, -1))
        prefix = next((each for each in prefixes if prefix_end(each) == end), None)
        return prefix_end(self(prefix)) if prefix else self(end)
