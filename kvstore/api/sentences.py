"""Describes operations and transactions, and their results, for people."""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from kvstore.api.operations import Action, Operation, Txn
from kvstore.text.words import count, keys_words, quoted

MAX_ITEMS: Final = 4
"""How many compares, operations or keys a list shows before "and N more"."""


def request_words(request: Operation | Txn) -> str:
    if isinstance(request, Txn):
        compares = (
            f"{each.target}({keys_words(*each.span)}) {each.operator} {each.value}"
            for each in request.compares
        )
        parts = {
            "if": listed(compares, len(request.compares), " and "),
            "then": listed(map(_in_txn, request.then), len(request.then)),
            "else": listed(map(_in_txn, request.otherwise), len(request.otherwise)),
        }
        return " ".join(f"{word} {part}" for word, part in parts.items() if part).removeprefix(
            "then "
        )
    if request.action is Action.COMPACT:
        return f"to revision {request.revision}"
    value = f" = {request.value}" if request.value else ""
    lease = f" with lease {request.lease:x}" if request.lease else ""
    revision = f" at revision {request.revision}" if request.revision else ""
    return f"{keys_words(*request.span)}{value}{lease}{revision}"


def _in_txn(part: Operation | Txn) -> str:
    return (
        f"({request_words(part)})"
        if isinstance(part, Txn)
        else f"{part.action} {request_words(part)}"
    )


def result_words(operation: Operation) -> str:
    if operation.count is None:
        return ""
    if operation.action is Action.DELETE:
        return f"{count(operation.count, 'key')} deleted"
    pairs = [f"{quoted(key)} = {value} (revision {at})" for key, value, at in operation.pairs]
    more = f" of {count(operation.count, 'key')}" if operation.count > len(pairs) else ""
    return ", ".join(pairs) + more if pairs else count(operation.count, "key")


def listed(items: Iterable[str], total: int, separator: str = ", ") -> str:
    more = f" and {total - MAX_ITEMS:,} more" if total > MAX_ITEMS else ""
    return separator.join(islice(items, MAX_ITEMS)) + more
