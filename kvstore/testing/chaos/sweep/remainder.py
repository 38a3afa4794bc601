"""Compares state that depends on the instances but names none of them, such as their count.

This finds a leak. Only --check can find an entry that is missing while its instance exists.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from kvstore.testing.chaos.compare.expected import Difference, Expected, How, Name, values_at
from kvstore.testing.chaos.compare.state import Path, State


class Remainder:
    """Shared state that must return to its initial value once all instances are deleted.

    Attributes:
        tracked: the names and fields that did return each time the references were deleted. Others
            may rightly depend on the process or on the past.
    """

    def __init__(self, full: Sequence[State], empty: Sequence[State]) -> None:
        """`full` and `empty` are the remainders before and after deleting the references."""
        self._populated = Expected(full)
        self._empty = Expected(empty)
        unstable = {each.name for each in self._empty.disagreements}
        self.tracked = {
            (each.name, each.path)
            for state in full
            for each in self._field_differences(state)
            if each.name not in unstable
        }

    def differences(self, state: State) -> list[Difference]:
        """Return the remainder's differences after all instances were deleted."""
        names = {name for name, _ in self.tracked}
        return [d for d in self._field_differences(state) if d.name in names and self._is_damage(d)]

    def _field_differences(self, state: State) -> Iterator[Difference]:
        for each in self._empty.differences(state):
            yield each
            yield from (replace(each, path=path, is_replaced=False) for path in each.other_paths)

    def _is_damage(self, difference: Difference) -> bool:
        name = difference.name
        path = difference.path
        if difference.how is not How.DIFFERENT or (name, path) in self.tracked:
            return True
        # A map can have one key per instance, such as a hash, without naming the instance.
        is_new = not values_at(difference.expected, path)
        maps = self._populated.maps_with_random_keys(name.kind, path)
        return is_new and any(not self._keeps_keys(name, each) for each in maps)

    def _keeps_keys(self, name: Name, parent: Path) -> bool:
        """Return whether deleted references have left keys in a map."""
        first, *others = (
            {path for entry in group for path in entry.fields if path[: len(parent)] == parent}
            for group in (self._empty.grouped(state)[name] for state in self._empty.references)
        )
        return any(each != first for each in others)
