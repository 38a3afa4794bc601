"""Check linearizability of registers by search, key by key. Trusts none of the cluster's claims.

Operations of workload ``register``: ``read`` (result ``[value, mod_revision]``), ``write`` and
``cas`` (result true or false). Linearizability is local, so each key is searched alone.

The search is Lowe's just-in-time variant of Wing and Gong's algorithm. It goes through the starts
and ends of operations in order of time and keeps a set of *configurations*: a state of the
register, plus the running operations that have taken effect. When an operation ends, it must have
taken effect: configurations in which it has not let pending operations take effect until it has,
and those that cannot are dropped. If no configuration is left, the history is not linearizable. The
cost grows with concurrency on one key, not with the length of the history.

An operation that changes nothing (a matching read, a failed compare) takes effect as soon as it
fits. That never excludes another order.

An operation of unknown outcome stays pending forever, and each one would double the number of
configurations. Three things prevent that. First, `_settle` decides those that later operations
settle: a value that was seen had been written before. Second, all values that nobody saw are one
state, UNSEEN; of the operations that lead there (*spares*), only one is tried, and only where a
failed compare needs a different state. Third, a configuration is dropped if another one has the
same state but used fewer open operations, since it allows every continuation, too. The trade-off:
the budget counts configurations, and once it is spent the verdict is unknown, never valid.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from itertools import chain
from typing import Any, Final, NamedTuple

from jepsen.history import Op, Outcome
from jepsen.verdict import Finding, Verdict
from kvstore.cluster.recording.records import Validity

CHECKER: Final = "linearizable"
BUDGET: Final = 2_000_000
SHRINK_BUDGET: Final = 100_000
"""Configurations examined in each attempt to shrink a counter-example."""
ALL_SHRINK_BUDGET: Final = 2_000_000
"""Configurations examined in all attempts to shrink counter-examples together."""
FOREVER: Final = 1 << 100
"""End of an operation that may still take effect."""

READ = "read"
WRITE = "write"
CAS = "cas"


class _Unseen(Enum):
    VALUE = "a value that nobody saw"


UNSEEN: Final = _Unseen.VALUE
"""State of a register after a write of unknown outcome whose value nobody saw."""


class _BudgetSpent(Exception):
    pass


@dataclass(slots=True)
class _Call:
    """One operation as the search sees it. ``end`` is FOREVER while the outcome is unknown."""

    f: str
    value: Any
    result: Any
    start: int
    end: int
    op: Op
    spare: bool = False
    """Whether the call has an unknown outcome and writes a value that nobody saw (UNSEEN)."""

    @property
    def is_read_only(self) -> bool:
        """Whether the call is a read or a failed compare-and-set."""
        return self.f == READ or (self.f == CAS and self.end != FOREVER and self.result is False)


class _Config(NamedTuple):
    """A register state, and the pending calls applied to it (`open`: of unknown outcome)."""

    state: Any
    closed: frozenset[int]
    open: frozenset[int]


def check(
    ops: Iterable[Op],
    *,
    initial: Any = None,
    budget: int = BUDGET,
    shrink_budget: int = ALL_SHRINK_BUDGET,
) -> Verdict:
    """Check all registers.

    Args:
        ops: a history; operations of other workloads are ignored.
        initial: value of a key that was never written.
        budget: maximum number of configurations to examine.
        shrink_budget: maximum number of configurations for making counter-examples small.
    """
    by_key: dict[str, list[Op]] = defaultdict(list)
    for op in ops:
        if op.workload == "register":
            by_key[op.key].append(op)
    verdict = Verdict(CHECKER, Validity.VALID)
    search = _Search(budget)
    shrinker = _Shrinker(initial, shrink_budget)
    for key in sorted(by_key):
        calls = _calls(by_key[key], initial)
        verdict.checked += len(by_key[key])
        try:
            stuck = search.run(calls, initial)
        except _BudgetSpent:
            if verdict.validity is Validity.VALID:
                verdict.validity = Validity.UNKNOWN
            verdict.note = f"the search of key {key!r} needs more than {budget} configurations"
            continue
        if stuck is not None:
            verdict.validity = Validity.INVALID
            verdict.findings.append(_finding(key, by_key[key], calls[stuck].end, shrinker))
    return verdict


def _calls(ops: Sequence[Op], initial: Any) -> list[_Call]:
    """Return the operations that may have taken effect, by start. Failed ones certainly did not."""
    calls = []
    for op in ops:
        if op.outcome is Outcome.FAIL or (op.outcome is Outcome.INFO and op.f == READ):
            continue
        result = op.result
        if op.f == READ:
            result = _freeze(_value_read(op))
        open_ = op.outcome is Outcome.INFO
        end = FOREVER if open_ else op.end
        value = tuple(map(_freeze, op.value)) if op.f == CAS else _freeze(op.value)
        calls.append(_Call(op.f, value, result, op.start, end, op))
    calls.sort(key=lambda call: call.start)
    return _settle(calls, initial)


def _value_read(op: Op) -> Any:
    return op.result[0] if isinstance(op.result, list) else op.result


def _freeze(value: Any) -> Any:
    return tuple(map(_freeze, value)) if isinstance(value, list) else value


def _written(call: _Call | Op) -> Any:
    return call.value[1] if call.f == CAS else call.value


def _settle(calls: list[_Call], initial: Any) -> list[_Call]:
    """Resolve the operations of unknown outcome where other operations leave no doubt.

    A value that was seen and that only one operation can have written was written before the first
    operation that saw it ended. An open compare-and-set that is settled this way found the value
    that it expected. An operation whose value nobody saw becomes a spare, unless a failed compare
    distinguishes that value from others. A compare-and-set that expects such a value leads from
    UNSEEN to UNSEEN and is left out.
    """
    writers = Counter(_written(call) for call in calls if call.f != READ)
    refuted = {call.value[0] for call in calls if call.f == CAS and call.is_read_only}

    def unique(value: Any) -> bool:
        return writers[value] == 1 and value != initial

    seen: dict[Any, int] = {}
    for call in calls:
        _note_seen(call, seen)
    settled = dict[int, _Call]()
    waiting = [number for number, call in enumerate(calls) if call.end == FOREVER]
    while True:
        found = [n for n in waiting if unique(value := _written(calls[n])) and value in seen]
        if not found:
            break
        for number in found:
            call = calls[number]
            end = max(seen[_written(call)], call.start)
            settled[number] = replace(call, end=end, result=True if call.f == CAS else call.result)
            _note_seen(settled[number], seen)
        waiting = [number for number in waiting if number not in settled]
    unseen = {
        value for n in waiting if unique(value := _written(calls[n])) and value not in refuted
    }
    kept = []
    for number, call in enumerate(calls):
        call = settled.get(number, call)
        if call.end == FOREVER and _written(call) in unseen:
            if call.f == CAS and call.value[0] in unseen:
                continue
            value = (call.value[0], UNSEEN) if call.f == CAS else UNSEEN
            call = replace(call, value=value, spare=True)
        kept.append(call)
    return kept


def _note_seen(call: _Call, seen: dict[Any, int]) -> None:
    """Record the value that a call certainly saw, and the earliest end of a call that saw it."""
    if call.f == READ:
        value = call.result
    elif call.f == CAS and call.end != FOREVER and call.result is not False:
        value = call.value[0]
    else:
        return
    seen[value] = min(seen.get(value, FOREVER), call.end)


@dataclass(slots=True)
class _Pending:
    """The running calls, by number, grouped as the search treats them."""

    calls: Sequence[_Call]
    reading: set[int] = field(default_factory=set)
    writing: set[int] = field(default_factory=set)
    spares: defaultdict[Any, list[int]] = field(default_factory=lambda: defaultdict(list))
    """The spares in start order, by the value that they expect; UNSEEN for plain writes."""

    def add(self, number: int) -> None:
        call = self.calls[number]
        if call.spare:
            self.spares[call.value[0] if call.f == CAS else UNSEEN].append(number)
        else:
            (self.reading if call.is_read_only else self.writing).add(number)

    def remove(self, number: int) -> None:
        self.reading.discard(number)
        self.writing.discard(number)

    def apply_reads(self, config: _Config) -> _Config:
        """Return the configuration after all matching read-only calls have taken effect."""
        found = [
            number
            for number in self.reading
            if number not in config.closed and _step(self.calls[number], config.state)[1]
        ]
        return config._replace(closed=config.closed.union(found)) if found else config

    def successors(self, config: _Config) -> Iterator[_Config]:
        """Yield the configurations after one more call has taken effect."""
        state, closed, open_ = config
        for number in self.writing:
            if number in closed or number in open_:
                continue
            after, possible = _step(self.calls[number], state)
            if not possible:
                continue
            if self.calls[number].end != FOREVER:
                yield _Config(after, closed | {number}, open_)
            elif after != state:
                yield _Config(after, closed, open_ | {number})
        spare = self._spare(config)
        if spare is not None:
            yield _Config(UNSEEN, closed, open_ | {spare})

    def _spare(self, config: _Config) -> int | None:
        """Return the spare to use now, or None if none would help. Prefers one that expects the
        current state: it is the least useful later. Otherwise returns the oldest that accepts any
        state."""
        state, closed, open_ = config
        if not self.spares or not any(
            self.calls[number].f == CAS and self.calls[number].value[0] == state
            for number in self.reading - closed
        ):
            return None
        candidates = chain(self.spares.get(state, ()), self.spares.get(UNSEEN, ()))
        return next((number for number in candidates if number not in open_), None)


class _Search:
    """Searches one key after another with one budget."""

    def __init__(self, budget: int) -> None:
        self.left = budget

    def run(self, calls: Sequence[_Call], initial: Any) -> int | None:
        """Return the number of the call at whose end the search fails; None if linearizable."""
        events: list[tuple[int, int, int]] = []
        for number, call in enumerate(calls):
            events.append((call.start, 0, number))
            if call.end != FOREVER:
                events.append((call.end, 1, number))
        events.sort()  # on a tie, starts come first, so the calls count as concurrent
        pending = _Pending(calls)
        configs = {_Config(initial, frozenset(), frozenset())}
        for _, is_end, number in events:
            if not is_end:
                pending.add(number)
                continue
            configs = self._linearize(pending, configs, number)
            if not configs:
                return number
            pending.remove(number)
        return None

    def _linearize(self, pending: _Pending, configs: set[_Config], wanted: int) -> set[_Config]:
        """Let pending calls take effect in every possible order until ``wanted`` has."""
        visited: dict[tuple[Any, frozenset[int]], list[frozenset[int]]] = {}
        reached: set[_Config] = set()
        # Visit configurations with the fewest open calls first, since they subsume the others.
        by_open: dict[int, list[_Config]] = defaultdict(list)
        for config in configs:
            by_open[len(config.open)].append(config)
        while by_open:
            level = min(by_open)
            stack = by_open.pop(level)
            while stack:
                config = pending.apply_reads(stack.pop())
                others = visited.setdefault((config.state, config.closed), [])
                if any(other <= config.open for other in others):
                    continue
                others.append(config.open)
                self.left -= 1
                if self.left < 0:
                    raise _BudgetSpent
                if wanted in config.closed:
                    reached.add(config._replace(closed=config.closed - {wanted}))
                    continue
                for successor in pending.successors(config):
                    open_count = len(successor.open)
                    (stack if open_count == level else by_open[open_count]).append(successor)
        return reached


def _step(call: _Call, state: Any) -> tuple[Any, bool]:
    """Return the state after a call took effect, and whether its result allows that."""
    if call.f == WRITE:
        return call.value, True
    if call.f == READ:
        return state, state == call.result
    expected, new = call.value
    matched = state == expected
    if call.end == FOREVER or call.result is None:  # unknown: took effect only if it matched
        return new, matched
    if matched != bool(call.result):
        return state, False
    return (new if matched else state), True


def _finding(key: str, ops: Sequence[Op], end: int, shrinker: _Shrinker) -> Finding:
    """Return a finding with a minimal set of operations that is not linearizable."""
    example = [op for op in ops if op.start <= end]
    example = shrinker.shrink(example if shrinker.impossible(example) else list(ops))
    culprit = shrinker.unexplained(example)
    example.sort(key=lambda op: (op is culprit, op.start))
    text = f"no order of the operations on {key!r} explains all their answers"
    return Finding("not linearizable", text, example, cycle=culprit is None)


class _Shrinker:
    """Makes counter-examples small, with one budget for all keys."""

    def __init__(self, initial: Any, budget: int) -> None:
        self._initial = initial
        self._budget = budget

    def impossible(self, ops: Sequence[Op]) -> bool:
        """Return whether `ops` is provably not linearizable; False if the budget runs out."""
        search = _Search(allowance := min(SHRINK_BUDGET, self._budget))
        try:
            return search.run(_calls(ops, self._initial), self._initial) is not None
        except _BudgetSpent:
            return False
        finally:
            self._budget -= allowance - max(search.left, 0)

    def unexplained(self, ops: Sequence[Op]) -> Op | None:
        """Return the first operation whose response no order explains, or None over budget."""
        calls = _calls(ops, self._initial)
        try:
            stuck = _Search(SHRINK_BUDGET).run(calls, self._initial)
        except _BudgetSpent:
            return None
        # A write of unknown outcome shares its end time with the call that saw it. Blame that call.
        ends = [] if stuck is None else [calls[stuck].end]
        return next((op for op in ops if op.outcome is Outcome.OK and op.end in ends), None)

    def shrink(self, kept: list[Op]) -> list[Op]:
        """Remove operations while the rest stays impossible, starting with large groups."""
        size = max(1, len(kept) // 2)
        while self._budget > 0:
            before = len(kept)
            at = 0
            while at < len(kept) and self._budget > 0:
                gone = kept[at : at + size]
                rest = kept[:at] + kept[at + size :]
                if not _removes_seen_write(gone, rest, self._initial) and self.impossible(rest):
                    kept = rest
                else:
                    at += size
            if size == 1 and len(kept) == before:
                break
            size = max(1, size // 2)
        return kept


def _removes_seen_write(gone: Iterable[Op], rest: Iterable[Op], initial: Any) -> bool:
    """Return whether removing `gone` would leave `rest` reading a value that nobody wrote."""
    written = {_freeze(_written(op)) for op in gone if op.f != READ}
    seen = set()
    for op in rest:
        if op.f != WRITE and op.outcome is Outcome.OK:
            seen.add(_freeze(op.value[0] if op.f == CAS else _value_read(op)))
        if op.f != READ:
            written.discard(_freeze(_written(op)))
    return bool(written & seen - {initial})
