"""Compare two JSON documents field by field. Each changed field is named by its path, as in jq."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

from kvstore.line_diff import Line, changed_blocks, replaced_line, shortened


@dataclass(frozen=True, slots=True)
class _Number:
    """A number as it was written. Python would round it, and take 1, 1.0 and true for equal."""

    text: str


def json_diff(old: str, new: str) -> list[Line] | None:
    """Return the changed fields; None unless both texts are JSON objects, or both are arrays."""
    try:
        before, after = _parse(old), _parse(new)
        return list(_changes("", before, after)) if _same_container(before, after) else None
    except (ValueError, RecursionError):
        return None


def _parse(text: str) -> Any:
    return json.loads(
        text.encode().decode(),  # refuses bytes that were not UTF-8
        object_pairs_hook=_object,
        parse_int=_Number,
        parse_float=_Number,
        parse_constant=_Number,
    )


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        raise ValueError("a repeated name could hide a change")
    return fields


def _same_container(old: Any, new: Any) -> bool:
    return isinstance(old, dict | list) and type(old) is type(new)


def _changes(path: str, old: Any, new: Any) -> Iterator[Line]:
    if not _same_container(old, new):
        if old != new:
            yield from replaced_line(_written(old), _written(new), label=f"{shortened(path)}: ")
    elif isinstance(old, dict):
        for name in old | new:
            field = f"{path}.{name if name.isascii() and name.isidentifier() else _written(name)}"
            if name not in new:
                yield _whole("-", field, old[name])
            elif name not in old:
                yield _whole("+", field, new[name])
            else:
                yield from _changes(field, old[name], new[name])
    elif old != new:
        yield from _element_changes(path or ".", old, new)


def _element_changes(path: str, old: list[Any], new: list[Any]) -> Iterator[Line]:
    """Match equal elements first, so that an insertion does not change all that follow it."""
    for removed, added in changed_blocks([*map(_written, old)], [*map(_written, new)]):
        if len(removed) == len(added):
            for before, after in zip(removed, added, strict=True):
                yield from _changes(f"{path}[{after}]", old[before], new[after])
        else:
            yield from (_whole("-", f"{path}[{at}]", old[at]) for at in removed)
            yield from (_whole("+", f"{path}[{at}]", new[at]) for at in added)


def _whole(mark: Literal["-", "+"], path: str, value: Any) -> Line:
    return Line(mark, shortened(f"{path}: {_written(value)}"))


def _written(value: Any) -> str:
    if isinstance(value, _Number):
        return value.text
    if isinstance(value, list):
        return f"[{', '.join(map(_written, value))}]"
    if isinstance(value, dict):
        fields = (f"{_written(name)}: {_written(field)}" for name, field in value.items())
        return f"{{{', '.join(fields)}}}"
    # JSON can escape half of a surrogate pair, which has no UTF-8 form.
    return json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace").decode()
