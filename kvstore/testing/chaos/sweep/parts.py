"""Splits the store's state by instance. Objects that belong to no instance are the remainder.

An object belongs to the instance after which it is named, or else to the only instance that it has
ever mentioned, by name or as an owner. If it has mentioned several, it is *shared*, and each
instance gets an entry for each field that mentions it.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kvstore.testing.chaos.compare.state import Entry, Path, State
from kvstore.testing.chaos.sweep.instances import PLACEHOLDER, Instance, Instances

SHARED: Final = "entry in a shared object"
"""The `Entry.kind` of a shared object's field that mentions an instance."""
_Piece = tuple[Instance | None, Entry]
"""An entry and the instance that owns it; None for the remainder."""


class Parts:
    """Splits states. It drops `unstable` shared fields, such as one naming the latest instance."""

    def __init__(self, instances: Instances) -> None:
        self._instances = instances
        self.unstable: set[str] = set()
        self._all_mentions: defaultdict[bytes, set[Instance]] = defaultdict(set)
        self._known: dict[bytes, tuple[Entry, list[_Piece]]] = {}

    def split(self, state: State) -> dict[Instance | None, State]:
        """Return the state of each instance, and the remainder under the key None."""
        owners = [None, *self._instances.by_number.values()]
        entries = {each: list[Entry]() for each in owners}
        background = {each: list[Entry]() for each in owners}
        in_background = {each.key for each in state.background}
        cache, self._known = self._known, {}
        # Oldest first, so that the uid of an owner is known before its children come.
        for entry in sorted((*state.entries, *state.background), key=lambda each: each.created):
            last, pieces = cache.get(entry.key, (None, []))
            pieces = pieces if last is entry else list(self._pieces(entry))
            self._known[entry.key] = entry, pieces
            for instance, piece in pieces:
                if piece.name not in self.unstable:
                    (background if entry.key in in_background else entries)[instance].append(piece)
        return {each: State(entries[each], background=background[each]) for each in owners}

    def _pieces(self, entry: Entry) -> Iterator[_Piece]:
        instances = self._instances
        if not (owners := set(named := instances.mentioned(entry.name))):
            owners = self._all_mentions[entry.key]
            owners.update(instances.mentioned(str((entry.owners, entry.mentions, entry.fields))))
        if len(owners) == 1:
            [instance] = owners
            if named or entry.owners:  # any other object may yet turn out to be shared
                instances.by_uid[entry.uid] = instance
            yield instance, self._masked(entry, instance)
        elif not owners:
            yield None, entry
        else:
            instances.by_uid.pop(entry.uid, None)
            yield from self._shared(entry)

    def _masked(self, entry: Entry, instance: Instance) -> Entry:
        def mask_number(texts: tuple[str, ...]) -> tuple[str, ...]:
            return tuple(self._instances.mask_number(each, instance) for each in texts)

        return replace(
            entry,
            name=self._instances.mask_name(entry.name, instance),
            title=self._instances.mask_number(entry.title, instance),
            fields={
                mask_number(path): tuple(sorted(mask_number(values)))
                for path, values in entry.fields.items()
            },
            replaced=frozenset(map(mask_number, entry.replaced)),
        )

    def _shared(self, entry: Entry) -> Iterator[_Piece]:
        instances = self._instances
        remainder = dict[Path, tuple[str, ...]]()
        for path, values in entry.fields.items():
            in_path = instances.mentioned(field := "".join(path))
            if not (mentions := in_path or instances.mentioned(" ".join(values))):
                remainder[path] = values
            for instance, times in mentions.items():
                name = f"{instance.sample.manifest.name}-{PLACEHOLDER}"
                # Omit a Secret's values: an entry of kind SHARED would not be hidden in messages.
                has_own_value = in_path and not entry.is_secret
                piece = replace(
                    entry,
                    kind=SHARED,
                    name=f"{entry.title} {field}",
                    title=f"entry for {name} in {field} of the {entry.title}",
                    fields={path: values} if has_own_value else {},
                    replaced=frozenset(),
                    is_terminating=False,
                )
                yield from [(instance, self._masked(piece, instance))] * times
        yield None, replace(entry, fields=remainder)
