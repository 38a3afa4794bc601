"""Learns the state on which the reference runs agree, and finds how another state differs.

Two correct runs of a program rarely end in the same state, because names and values contain random
parts. The user does not declare those. `Expected` learns them from the runs without faults, the
*references*: whatever differs between these is random, and everything else must match.

Example:

    reference 1         reference 2         run with faults
    balance = 100       balance = 100       balance = 104
    token = a1          token = b2          token = c3
    jobs/8f3k2 = done   jobs/x91mq = done   jobs/77abc = done, jobs/p0p0z = done

1. A long word in a name is random unless every reference has it. So all jobs get the `Name`
   ``jobs/*``, of which each reference has one entry.
2. Within a name, a field is random if the references differ in it, as in the value of ``token``.
3. `differences` compares the number of entries of each name, and then the fields that are not
   random. It reports ``balance`` as different, and ``jobs/*`` as left over.

If the references have different numbers of entries for a name, no number is right. That is one of
their `disagreements`, not a finding. A random value on which all references agree by chance passes
for a fixed one, so a sweep makes more references before it reports a difference.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final, NamedTuple

from kvstore.testing.chaos.compare.state import TIME, Entry, Fields, Path, State

_WORD: Final = re.compile(r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|[^\W_]{5,}")
"""Matches a possibly random word in a name: a UUID, or a word too long to match by chance."""
_NUMBER: Final = re.compile(r"\d+")
_CONDITIONS: Final = (".status", ".conditions")


class How(StrEnum):
    """How an entry differs from the references. The values name the findings."""

    MISSING = "missing"
    LEFT_OVER = "left-over"
    DIFFERENT = "different"


class Name(NamedTuple):
    """An entry's name, with "*" for its random parts. Several entries can share a name.

    All entries of a `kind` have the same random fields. A plain key's kind is its name without
    numbers.
    """

    kind: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Difference:
    """A mismatch between a reference's and a run's entries of the same name.

    Attributes:
        path: the first field that differs. `other_paths` has the rest.
        is_replaced: the field is random and was overwritten, which the references never do.
        source: names another field whose random value this field should contain, but lacks.
        is_isolated: similar entries are as expected. Otherwise timing may explain the difference.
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
    """The common part of the final states of all runs without faults (the references).

    Attributes:
        disagreements: the names for which the references have different numbers of entries.
        random: the kinds and fields whose values differ between the references.
    """

    def __init__(self, references: Sequence[State], word: re.Pattern[str] = _WORD) -> None:
        """`word` matches the parts of a name that can be random."""
        self.references = references
        self._word = word
        words = ({w for e in each.entries for w in word.findall(e.name)} for each in references)
        first_words, *other_words = words
        self._fixed_words = first_words.intersection(*other_words)
        self.random: set[tuple[str, Path]] = set()
        self._equal_somewhere: set[tuple[str, Path]] = set()
        self._optional: set[tuple[str, Path]] = set()
        self._with_random_keys: set[tuple[str, Path]] = set()
        self._rotated: set[tuple[str, Path]] = set()
        self.disagreements: list[Difference] = []
        # Kubernetes creates its own objects at unpredictable times, so they may be missing.
        self._tolerated = {
            self._name(e) for each in references for e in each.entries if e.is_foreign
        }
        self._groups, *others = map(self.grouped, references)
        for other in others:
            for name in sorted(self._groups.keys() | other.keys()):
                one = self._groups.get(name, ())
                two = other.get(name, ())
                if len(one) == len(two):
                    self._learn(name.kind, one, two)
                else:
                    self.disagreements.append(_count_difference(name, one, two))

    @property
    def differ_only_by_chance(self) -> bool:
        """Whether the references differ only in fields that are random in every entry."""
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
        """The conditions that stay Unknown, such as "Database .status.conditions[Ready]"."""
        return {
            f"{name.kind} {''.join(path[:3])}"
            for name, group in self._groups.items()
            for path in _values(group)
            if _is_in_unknown_condition(path, group, group)
        }

    def maps_with_random_keys(self, kind: str, path: Path) -> list[Path]:
        """Return the paths of a field's parent maps whose keys differ in each reference."""
        return [path[:n] for n in range(len(path)) if (kind, path[:n]) in self._with_random_keys]

    def add_random_values(self, other: Expected) -> None:
        """Adopt the random fields of `other`, except fields that some of its references lack."""
        self.random |= other.random - other._optional

    def differences(self, state: State, *, with_unknown: bool = False) -> list[Difference]:
        """Return a difference for each name whose entries are not as expected.

        A condition that is Unknown in the references need only exist. The program is still waiting,
        as for a pod, and may show its last error until then. `with_unknown` compares these
        conditions too.
        """
        groups = self.grouped(state)
        mismatches = []
        agreeing = set()
        for name in sorted(self._groups.keys() | groups.keys()):
            if difference := self._compare(name, groups.get(name, ()), with_unknown=with_unknown):
                mismatches.append(difference)
            else:
                agreeing.add(_shape(name))
        return [replace(each, is_isolated=_shape(each.name) in agreeing) for each in mismatches]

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
        first = _values(one)
        second = _values(two)
        for path in first.keys() | second.keys():
            if first.get(path) != second.get(path):
                self.random.add((kind, path))
            else:
                self._equal_somewhere.add((kind, path))
            if len(first.get(path, ())) != len(second.get(path, ())):
                self._optional.add((kind, path))
        # If each reference has keys in a map that the other lacks, that map's keys are random.
        maps = _maps_with_extra_keys(first, second) & _maps_with_extra_keys(second, first)
        self._with_random_keys.update((kind, path) for path in maps)
        self._rotated.update((kind, path) for entry in (*one, *two) for path in entry.replaced)

    def _compare(
        self, name: Name, actual: Sequence[Entry], *, with_unknown: bool
    ) -> Difference | None:
        expected = self._groups.get(name, ())
        if len(expected) != len(actual):
            return _count_difference(name, expected, actual)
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
        wanted = _values(expected)
        got = _values(actual)
        paths = (p for p in wanted.keys() | got.keys() if wanted.get(p) != got.get(p))

        def rank(path: Path) -> tuple[bool, Path, bool, Path]:
            """Sort the most informative field first: a condition's status. Times come last."""
            return TIME in str(wanted.get(path)), path[:3], path[3:] != (".status",), path

        for path in sorted(paths, key=rank):
            old = wanted.get(path, ())
            new = got.get(path, ())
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
    merged: dict[Path, list[str]] = defaultdict(list)
    for entry in entries:
        for path, values in entry.fields.items():
            merged[path] += values
    return {path: tuple(sorted(values)) for path, values in merged.items()}


def _maps_with_extra_keys(own: Mapping[Path, object], other: Mapping[Path, object]) -> set[Path]:
    """Return the paths of the maps and lists in which `own` has keys that `other` lacks."""
    if not (extra := own.keys() - other.keys()):
        return set()
    shared = {path[:depth] for path in other for depth in range(len(path))} | {()}
    return {
        max((p[:n] for n in range(len(p)) if p[:n] in shared), key=len, default=()) for p in extra
    }


def _count_difference(name: Name, expected: Sequence[Entry], actual: Sequence[Entry]) -> Difference:
    how = How.MISSING if len(actual) < len(expected) else How.LEFT_OVER
    return Difference(how=how, name=name, expected=expected, actual=actual)


def _shape(name: Name) -> tuple[str, str]:
    return name.kind, _NUMBER.sub("*", name.text)
