"""Splits a state into the part of each copy, and a remainder.

An object belongs to the copy after which it is named, or else to the only one that it has ever
mentioned, by name or as an owner. If it has mentioned several, it is *shared*, and each copy gets
an entry for each field that mentions it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from jepsen.programs.compare.state import Entry, Path, State
from jepsen.programs.sweep.copies import NUMBER, Copies, SampleCopy

SHARED: Final = "entry in a shared object"
"""The kind of such entries."""
_Piece = tuple[SampleCopy | None, Entry]
"""None stands for the remainder."""


class Parts:
    """Attributes:
    unstable: the shared fields that mention only some copies, such as the last one to be handled.
    """

    def __init__(self, copies: Copies) -> None:
        self._copies = copies
        self.unstable: set[str] = set()
        self._all_mentions: defaultdict[bytes, set[SampleCopy]] = defaultdict(set)
        self._known: dict[bytes, tuple[Entry, list[_Piece]]] = {}

    def split(self, state: State) -> dict[SampleCopy | None, State]:
        """Return a state for each copy, and for None."""
        owners = [None, *self._copies.by_number.values()]
        entries = {each: list[Entry]() for each in owners}
        background = {each: list[Entry]() for each in owners}
        in_background = {each.key for each in state.background}
        known, self._known = self._known, {}
        # Oldest first, so that the uid of an owner is known before its children come.
        for entry in sorted((*state.entries, *state.background), key=lambda each: each.created):
            last, pieces = known.get(entry.key, (None, []))
            pieces = pieces if last is entry else list(self._pieces(entry))
            self._known[entry.key] = entry, pieces
            for copy, piece in pieces:
                if piece.name not in self.unstable:
                    (background if entry.key in in_background else entries)[copy].append(piece)
        return {each: State(entries[each], background=background[each]) for each in owners}

    def _pieces(self, entry: Entry) -> Iterator[_Piece]:
        copies = self._copies
        if not (owners := set(named := copies.mentioned(entry.name))):
            owners = self._all_mentions[entry.key]
            owners.update(copies.mentioned(str((entry.owners, entry.mentions, entry.fields))))
        if len(owners) == 1:
            [copy] = owners
            if named or entry.owners:  # any other object may yet turn out to be shared
                copies.by_uid[entry.uid] = copy
            yield copy, self._plain(entry, copy)
        elif not owners:
            yield None, entry
        else:
            copies.by_uid.pop(entry.uid, None)
            yield from self._shared(entry)

    def _plain(self, entry: Entry, copy: SampleCopy) -> Entry:
        def plain(texts: tuple[str, ...]) -> tuple[str, ...]:
            return tuple(self._copies.plain(each, copy) for each in texts)

        return replace(
            entry,
            name=self._copies.plain_name(entry.name, copy),
            title=self._copies.plain(entry.title, copy),
            fields={
                plain(path): tuple(sorted(plain(values))) for path, values in entry.fields.items()
            },
            replaced=frozenset(map(plain, entry.replaced)),
        )

    def _shared(self, entry: Entry) -> Iterator[_Piece]:
        copies, remainder = self._copies, dict[Path, tuple[str, ...]]()
        for path, values in entry.fields.items():
            in_path = copies.mentioned(field := "".join(path))
            if not (mentions := in_path or copies.mentioned(" ".join(values))):
                remainder[path] = values
            for copy, times in mentions.items():
                name = f"{copy.sample.manifest.name}-{NUMBER}"
                # A Secret's values stay out, since the entry's kind no longer says what they are.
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
                yield from [(copy, self._plain(piece, copy))] * times
        yield None, replace(entry, fields=remainder)
