"""Conditions that must always hold in the store, or must come true in some seed."""

import inspect
import platform
import warnings
from annotationlib import Format
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import takewhile
from typing import Any, Final

from kvstore.api.operations import Span
from kvstore.client.values import Entry, encode, entry_of, prefix_end
from kvstore.cluster.faults.calls import SCRATCH_KEY
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.testing.simulation.machines.aio import do_nothing
from kvstore.testing.simulation.returns import NOTHING, UNKNOWN_NONE, result_of, unwatched

__tracebackhide__ = True

_NONE_ADVICE: Final = (
    ". A None that a check computes, such as the value of a missing key, is false. If the check"
    " should pass here, return True, or write it as a def that ends without a return value"
)


class Contents:
    """The keys of the cluster at its newest revision."""

    def __init__(self) -> None:
        self.revision = 1
        self.pairs: dict[bytes, KeyValue] = {}
        self.keys: list[bytes] = []

    def apply(self, revision: int, events: Iterable[tuple[KeyValue, bool]]) -> None:
        """Apply a revision's events, each a (key-value, is_deletion) pair."""
        self.revision = revision
        for pair, deleted in events:
            if deleted and self.pairs.pop(pair.key, None) is not None:
                del self.keys[bisect_left(self.keys, pair.key)]
            elif not deleted and pair.key != SCRATCH_KEY:
                if pair.key not in self.pairs:
                    insort(self.keys, pair.key)
                self.pairs[pair.key] = pair

    def restore(self, revision: int, events: Iterable[tuple[KeyValue, bool]]) -> None:
        self.pairs = {}
        self.keys = []
        self.apply(revision, events)


class View:
    """The store at one revision. Like the client, it returns str or bytes to match the key."""

    def __init__(self, contents: Contents) -> None:
        self._contents = contents
        self.revision = contents.revision
        self._spans_read: dict[Span, None] = {}

    def value[AnyStr: (str, bytes)](self, key: AnyStr) -> AnyStr | None:
        """Return a key's value, or None if the key is missing."""
        return entry.value if (entry := self.entry(key)) else None

    def entry[AnyStr: (str, bytes)](self, key: AnyStr) -> Entry[AnyStr] | None:
        """Return a key's value and metadata, or None if the key is missing."""
        pair = self._contents_for(Span(encode(key, "key"))).pairs.get(encode(key))
        return None if pair is None else entry_of(pair, key)

    def scan[AnyStr: (str, bytes)](self, prefix: AnyStr) -> list[Entry[AnyStr]]:
        """Return the keys under a prefix, in order."""
        start = encode(prefix, "prefix")
        contents = self._contents_for(Span(start, prefix_end(start)))
        positions = range(bisect_left(contents.keys, start), len(contents.keys))
        keys = takewhile(
            lambda key: key.startswith(start), map(contents.keys.__getitem__, positions)
        )
        return unwatched(lambda: [entry_of(contents.pairs[key], prefix) for key in keys])

    def _contents_for(self, span: Span) -> Contents:
        if self._contents.revision != self.revision:
            raise RuntimeError(f"the view of revision {self.revision} was kept beyond its check")
        self._spans_read[span] = None
        return self._contents


class Broken(AssertionError):
    """A check of `Simulation.always` has returned something false."""


class Invariants:
    """The `always` and `sometimes` conditions of one run.

    Attributes:
        reached: for each name of `sometimes`, whether it has been true.
        broken: the check that has failed, with the revision and the keys that it read.
    """

    def __init__(self, contents: Contents, fail: Callable[[BaseException], None]) -> None:
        self.reached: dict[str, bool] = {}
        self.broken: tuple[str, int, list[Span]] | None = None
        self._contents = contents
        self._fail = fail
        self._always: list[Callable[[View], object]] = []
        self._warned: set[str] = set()
        self._sometimes: dict[str, list[Callable[[View], object]]] = {}

    def always(self, check: Callable[[View], object]) -> None:
        if not callable(check) or not _takes_a_view(check):
            raise TypeError(f"always: expected a function that takes the store, not {check!r}")
        self._always.append(check)
        self._run_check(check)

    def sometimes(self, name: str, condition: object) -> None:
        if not isinstance(name, str) or not name:
            raise TypeError(f"sometimes: expected a name and then a condition, not {name!r}")
        self.reached.setdefault(name, False)
        if callable(condition):
            function = condition if _takes_a_view(condition) else partial(_without_view, condition)
            self._sometimes.setdefault(name, []).append(function)
            condition = function(View(self._contents))
        self.reached[name] |= _is_true(_require_plain("sometimes", condition))

    def evaluate(self) -> None:
        """Evaluate all conditions at the current revision. An exception fails the run."""
        try:
            for check in self._always:
                self._run_check(check)
            for name, functions in self._sometimes.items():
                results = (
                    _require_plain("sometimes", each(View(self._contents))) for each in functions
                )
                self.reached[name] = self.reached[name] or any(map(_is_true, results))
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            self._fail(error)

    def stop(self) -> None:
        self._always.clear()
        self._sometimes.clear()

    def _run_check(self, check: Callable[[View], object]) -> None:
        view = View(self._contents)
        name = _name(check)
        try:
            result = _require_plain("always", result_of(check, view))
            if result is not NOTHING and not _is_true(result):
                advice = _NONE_ADVICE if result is None else ""
                raise Broken(f"{name} returned {result!r} at revision {view.revision}{advice}")
        except BaseException:
            self.broken = self.broken or (name, view.revision, list(view._spans_read))
            raise
        if result is UNKNOWN_NONE and name not in self._warned:
            self._warned.add(name)
            warnings.warn(
                f"always: this version of kvstore does not know Python {platform.python_version()},"
                f" so it cannot tell whether {name} has returned nothing or a missing value. It"
                " lets None pass. Upgrade kvstore, or make the check return True or False",
                RuntimeWarning,
                stacklevel=1,
            )


def _takes_a_view(function: Callable[..., object]) -> bool:
    try:
        inspect.signature(function, annotation_format=Format.FORWARDREF).bind(None)
    except TypeError, ValueError:
        return False
    return True


def _is_true(result: object) -> bool:
    """Return whether a result is true. A list or a tuple is false if it contains False."""
    return bool(result) and not _contains_false(result)


def _contains_false(result: object) -> bool:
    if isinstance(result, list | tuple):
        return any(map(_contains_false, result))
    return result is False


def _without_view(function: Callable[[], object], _: View) -> object:
    return function()


def _require_plain(method: str, result: Any) -> object:
    """Reject awaitables and iterators, which are truthy whatever the store holds."""
    if inspect.isawaitable(result) or isinstance(result, Iterator) or inspect.isasyncgen(result):
        getattr(result, "close", do_nothing)()
        raise TypeError(f"{method}: the condition must be a plain value, and not {result!r}")
    return result


def _name(check: Any) -> str:
    function = getattr(check, "func", check)
    name = getattr(function, "__name__", type(function).__name__)
    return f"the lambda in line {function.__code__.co_firstlineno}" if name == "<lambda>" else name
