"""Checks that a Secret's random value appears in every field where the references repeat it.

A retry that generates a new password, and then finds the old Secret, leaves two passwords. Other
random values need not agree: two objects share a reconcile's id only if nothing has failed.
"""

import base64
import contextlib
import json
from collections.abc import Iterator
from typing import Final

from kvstore.testing.chaos.compare.expected import Difference, Expected, How, Name
from kvstore.testing.chaos.compare.state import Entry, Path, State

_MIN_LENGTH: Final = 8
"""Minimum length of a password. A shorter value could occur inside another one by chance."""
_Field = tuple[Name, Path]


class Passwords:
    """Learns from the references which fields repeat a Secret's random value."""

    def __init__(self, expected: Expected) -> None:
        self._expected = expected
        first, *_ = states = [self._random_fields(each) for each in expected.references]
        sources = (field for field, (entry, _) in first.items() if _is_data(entry, field[1]))
        self._pairs = [
            (source, target)
            for source in sources
            for target in first
            if all(_contains(fields, source, target) for fields in states)
        ]

    def differences(self, state: State) -> Iterator[Difference]:
        """Yield a difference for each field that lacks the Secret value that it should repeat."""
        fields = self._random_fields(state)
        for source, target in self._pairs:
            if {source, target} <= fields.keys() and fields[source][1] not in fields[target][1]:
                name, path = target
                entries = [fields[target][0]]
                words = f"{''.join(source[1])} of the {fields[source][0].title}"
                yield Difference(
                    how=How.DIFFERENT,
                    name=name,
                    expected=entries,
                    actual=entries,
                    path=path,
                    source=words,
                )

    def _random_fields(self, state: State) -> dict[_Field, tuple[Entry, bytes]]:
        return {
            (name, path): (entry, _decoded(entry, path))
            for name, (entry, *namesakes) in self._expected.grouped(state).items()
            for path in entry.fields
            if not namesakes and (name.kind, path) in self._expected.random
        }


def _contains(fields: dict[_Field, tuple[Entry, bytes]], source: _Field, target: _Field) -> bool:
    value, text = (fields[each][1] if each in fields else b"" for each in (source, target))
    return len(value) >= _MIN_LENGTH and value in text


def _is_data(entry: Entry, path: Path) -> bool:
    return entry.is_secret and path[0] == ".data"


def _decoded(entry: Entry, path: Path) -> bytes:
    """Return a field's values as they are, without JSON's escapes or a Secret's base64."""
    with contextlib.suppress(ValueError):
        text = " ".join(json.loads(each) for each in entry.fields[path] if each.startswith('"'))
        return base64.b64decode(text) if _is_data(entry, path) else text.encode()
    return b""
