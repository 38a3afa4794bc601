"""The state on which the references agree, and how another state differs from it."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, NamedTuple

from jepsen.programs.compare.state import TIME, Entry, Fields, Path, State

_WORD: Final = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|[^\W_]{5,}")
"""The parts of a name that can be random. Shorter ones would often agree by chance."""
_NUMBER: Final = re.compile(r"\d+")
_CONDITIONS: Final = (".status", ".conditions")


class How(StrEnum):
    """The names of the findings."""

    MISSING = "missing"
    LEFT_OVER = "left-over"
    DIFFERENT = "different"


class Name(NamedTuple):
    """The name of an entry with "*" for what is random. Several entries can share one.

    Entries of one `kind` are random in the same fields. That of a key is its name without numbers.
    """

    kind: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Difference:
    """The entries of one name, in a reference and in a run.

    Attributes:
        path: the first field that is different. `other_paths` has the rest.
        is_replaced: that field is random, but has not kept its first value as in the references.
        source: that field is random, but lacks the value of this other one.
        is_isolated: similar entries are as expected. Otherwise time alone may explain it.
    """

    how: How
    name: Name
    expected: Sequence[Entry]
    actual: Sequence[Entry]
    path: Path = ()
    other_paths: Sequence[Path] = ()
    is_replaced: bool = False
    source: str = ""
    is_isolated: bool = False


class Expected:
    """The part of the state that the references have in common.

    Attributes:
        disagreements: the names of which two references have different numbers.
        random: the kinds and fields whose values differ between the references.
    """

    def __init__(self, references: Sequence[State], word: re.Pattern[str] = _WORD) -> None:
        """`word` matches the parts of a name that can be random."""
        self.references, self._word = references, word
        words = ({w for e in each.entries for w in word.findall(e.name)} for each in references)
        first_words, *other_words = words
        self._fixed_words = first_words.intersection(*other_words)
        self.random: set[tuple[str, Path]] = set()
        self._equal_somewhere: set[tuple[str, Path]] = set()
        self._optional: set[tuple[str, Path]] = set()
        self._with_random_keys: set[tuple[str, Path]] = set()
        self._rotated: set[tuple[str, Path]] = set()
        self.disagreements: list[Difference] = []
        # Kubernetes makes its objects in its own time, so they can only be left over.
        self._tolerated = {
            self._name(e) for each in references for e in each.entries if e.is_foreign
        }
        self._groups, *others = map(self.grouped, references)
        for other in others:
            for name in sorted(self._groups.keys() | other.keys()):
                one, two = self._groups.get(name, ()), other.get(name, ())
                if len(one) == len(two):
                    self._learn(name.kind, one, two)
                else:
                    self.disagreements.append(_in_number(name, one, two))

    @property
    def differ_only_by_chance(self) -> bool:
        """Whether the references differ only in values that are different in every entry."""
        return not (self.disagreements or self._optional or self.random & self._equal_somewhere)

    @property
    def has_fixed_part(self) -> bool:
        """Whether there is a value, or a number of entries, that a fault could change."""
        return any(
            len(group) > 1 or any((name.kind, path) not in self.random for path in _values(group))
            for name, group in self._groups.items()
        )

    @property
    def unknown_conditions(self) -> set[str]:
        """Those that need only exist, such as "Database .status.conditions[Ready]"."""
        return {
            f"{name.kind} {''.join(path[:3])}"
            for name, group in self._groups.items()
            for path in _values(group)
            if _is_in_unknown_condition(path, group, group)
        }

    def maps_with_random_keys(self, kind: str, path: Path) -> list[Path]:
        """Return those above a field, in which each reference has keys of its own."""
        return [path[:n] for n in range(len(path)) if (kind, path[:n]) in self._with_random_keys]

    def add_random_values(self, other: Expected) -> None:
        """Learn from other references, but not of fields that only some of them have."""
        self.random |= other.random - other._optional

    def differences(self, state: State, *, with_unknown: bool = False) -> list[Difference]:
        """Return one for each name whose entries are not as expected.

        A condition that is Unknown in the references need only exist. The program is still waiting,
        as for a pod, and may show its last error until then. `with_unknown` compares those too.
        """
        groups, found = self.grouped(state), []
        agreeing = set()
        for name in sorted(self._groups.keys() | groups.keys()):
            if difference := self._compare(name, groups.get(name, ()), with_unknown=with_unknown):
                found.append(difference)
            else:
                agreeing.add(_shape(name))
        return [replace(each, is_isolated=_shape(each.name) in agreeing) for each in found]

    def _name(self, entry: Entry) -> Name:
        def masked(word: re.Match[str]) -> str:
            return word[0] if word[0] in self._fixed_words else "*"

        text = self._word.sub(masked, entry.name)
        return Name(entry.kind or _NUMBER.sub("*", text), text)

    def grouped(self, state: State) -> dict[Name, list[Entry]]:
        """Return the entries of each name, oldest first."""
        groups = defaultdict(list)
        for entry in sorted(state.entries, key=lambda each: each.created):
            name = self._name(entry)
            if not (entry.is_foreign and name in self._tolerated):
                groups[name].append(entry)
        return groups

    def _learn(self, kind: str, one: Sequence[Entry], two: Sequence[Entry]) -> None:
        first, second = _values(one), _values(two)
        for path in first.keys() | second.keys():
            if first.get(path) != second.get(path):
                self.random.add((kind, path))
            else:
                self._equal_somewhere.add((kind, path))
            if len(first.get(path, ())) != len(second.get(path, ())):
                self._optional.add((kind, path))
        # Each has keys of its own in the same map, so a third run will have yet others.
        forks = _forks(first, second) & _forks(second, first)
        self._with_random_keys.update((kind, path) for path in forks)
        self._rotated.update((kind, path) for entry in (*one, *two) for path in entry.replaced)

    def _compare(
        self, name: Name, actual: Sequence[Entry], *, with_unknown: bool
    ) -> Difference | None:
        expected = self._groups.get(name, ())
        if len(expected) != len(actual):
            return _in_number(name, expected, actual)
        replaced = (path for entry in actual for path in entry.replaced)
        lost = [
            p
            for p in replaced
            if (name.kind, p) in self.random and (name.kind, p) not in self._rotated
        ]
        different = (
            path
            for path in self._different_paths(name.kind, expected, actual)
            if with_unknown or not _is_in_unknown_condition(path, expected, actual)
        )
        if not (paths := [*different, *sorted(lost)]):
            return None
        return Difference(
            how=How.DIFFERENT,
            name=name,
            expected=expected,
            actual=actual,
            path=paths[0],
            other_paths=paths[1:],
            is_replaced=paths[0] in lost,
        )

    def _different_paths(
        self, kind: str, expected: Sequence[Entry], actual: Sequence[Entry]
    ) -> Iterator[Path]:
        wanted, got = _values(expected), _values(actual)
        paths = (p for p in wanted.keys() | got.keys() if wanted.get(p) != got.get(p))

        def rank(path: Path) -> tuple[bool, Path, bool, Path]:
            """A condition's status says more than its reason, and a time says least."""
            return TIME in str(wanted.get(path)), path[:3], path[3:] != (".status",), path

        for path in sorted(paths, key=rank):
            old, new = wanted.get(path, ()), got.get(path, ())
            if (kind, path) in self._optional:
                continue
            is_random_value = (kind, path) in self.random and len(old) == len(new)
            is_random_key = not old and self.maps_with_random_keys(kind, path)
            if not is_random_value and not is_random_key:
                yield path


def values_at(entries: Sequence[Entry], path: Path) -> Sequence[str]:
    """Return the values of one field in the entries of one name."""
    return _values(entries).get(path, ())


def _is_in_unknown_condition(
    path: Path, expected: Sequence[Entry], actual: Sequence[Entry]
) -> bool:
    if path[:2] != _CONDITIONS:
        return False
    wanted, got = (values_at(each, (*path[:3], ".status")) for each in (expected, actual))
    return set(wanted) == {'"Unknown"'} and len(got) == len(wanted)


def _values(entries: Sequence[Entry]) -> Fields:
    if len(entries) == 1:
        return entries[0].fields
    found: dict[Path, list[str]] = defaultdict(list)
    for entry in entries:
        for path, values in entry.fields.items():
            found[path] += values
    return {path: tuple(sorted(values)) for path, values in found.items()}


def _forks(own: Mapping[Path, object], other: Mapping[Path, object]) -> set[Path]:
    """Return the maps and lists in which the first has keys that the other lacks."""
    if not (extra := own.keys() - other.keys()):
        return set()
    shared = {path[:depth] for path in other for depth in range(len(path))} | {()}
    return {
        max((p[:n] for n in range(len(p)) if p[:n] in shared), key=len, default=()) for p in extra
    }


def _in_number(name: Name, expected: Sequence[Entry], actual: Sequence[Entry]) -> Difference:
    how = How.MISSING if len(actual) < len(expected) else How.LEFT_OVER
    return Difference(how=how, name=name, expected=expected, actual=actual)


def _shape(name: Name) -> tuple[str, str]:
    return name.kind, _NUMBER.sub("*", name.text)
