"""Chooses the rows that are nearest to the cause of a failure, however old they are.

Nobody knows the cause, so each *clue* stands in for it: a fault that shrinking has kept, a call
that went wrong, a write that rests on an outdated read, a word of the error, and the failure
itself. A clue gives its row a starting distance, from which `nearness` measures the other rows.
Each further clue of a kind starts further away, so that no kind crowds out the others.
"""

from bisect import bisect_left, bisect_right
from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from itertools import count, islice
from typing import Final

from kvstore.api.operations import Action, Span
from kvstore.cluster.recording.calls import WAITING, Call
from kvstore.cluster.recording.causes import SLOW_NS, Periods
from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.records import Fault
from kvstore.testing.report.program_log import Kind
from kvstore.testing.simulation.nearness import MAX_DISTANCE, RARE, STEP, Links, Start, words_in
from kvstore.testing.simulation.rows import Row
from kvstore.testing.simulation.trial import Outcome
from kvstore.text.key_shapes import key_shape

MAX_ROWS: Final = 20
"""Row limit, not counting the failure, findings and cited calls."""
MAX_FAULTS: Final = 4
"""How many faults are clues. A run has more only if it is scripted, or could not be shrunk."""
MAX_REPEATS: Final = 2
"""How often the same call with the same result, or the same line of output, is shown."""
MAX_NAMED: Final = 4
"""A line of the error with more words, or a check of more keys, singles out none of them."""
LAST_CALLS: Final = 6
"""How many of the failing process's last calls are searched for the keys that it checked."""
_WEAK: Final = 2 * STEP
"""The extra distance of a clue or a row that seldom explains anything."""


def keys(outcome: Outcome, history: KeyHistory) -> list[bytes]:
    """Return the keys that the error names, or that the failed check has read."""
    message = str(outcome.error).encode(errors="backslashreplace")
    spans = outcome.broken[2] if outcome.broken else list(_last_reads(outcome))
    single_keys = {span.key for span in spans if not span.end}
    ranges = [span for span in spans if span.end]

    def is_read(key: bytes) -> bool:
        return key in single_keys or any(span.covers(key) for span in ranges)

    return [key for key in history.versions if is_read(key) or (len(key) > 3 and key in message)]


def _last_reads(outcome: Outcome) -> Iterator[Span]:
    for process in outcome.recording.processes:
        if any(end.failed for end in process.exits):
            for call in process.calls[-LAST_CALLS:]:
                reads = (each for each in call.operations() if each.action is not Action.PUT)
                yield from (each.span for each in reads)
                yield from (watch.span for watch in call.watches)


def choose(outcome: Outcome, rows: Sequence[Row], cited: Sequence[Call]) -> set[int]:
    """Return the indexes of the rows to show. `cited` are always shown, the gravest first."""
    checked = set(keys(outcome, outcome.verdict.history))
    own_rows = [(i, row) for i, row in enumerate(rows) if row.call in cited and not row.is_extra]
    cited_rows = [i for call in cited for i, row in own_rows if row.call is call]
    always = {*cited_rows, *_of_kind(rows, Kind.FINDING), *_of_kind(rows, Kind.FAILURE)}
    ranked = sorted(
        (distance + _dullness(rows[index], checked), index)
        for index, distance in _distances(outcome, rows, cited_rows, checked).items()
        if index not in always
    )
    nearest = [index for distance, index in ranked if distance <= MAX_DISTANCE]
    return always | set(islice(_without_repeats(rows, nearest), MAX_ROWS))


def _distances(
    outcome: Outcome, rows: Sequence[Row], cited_rows: Sequence[int], checked: Collection[bytes]
) -> dict[int, int]:
    """Return the distance of each row that is near a clue."""
    faults = [fault for fault in outcome.recording.faults if fault.effect]
    links = Links(rows)
    # Events before the first fault also occur in runs that pass.
    first_fault = bisect_left(rows, faults[0].start if faults else 0, key=_time)
    symptoms = [*_gone_wrong(rows, faults), *_outdated(rows)]
    clues = [
        *_graded(cited_rows),
        *(each for fault in faults[-MAX_FAULTS:] for each in _around_fault(fault, rows, links)),
        *((distance + (_WEAK if i < first_fault else 0), i) for distance, i in symptoms),
        *_graded(_of_kind(rows, Kind.LEADER), _WEAK),
        *_graded((i for i in _of_kind(rows, Kind.LEASE) if rows[i].versions), 1),
        *_at_failure(rows, checked, has_final_check=bool(faults) and not outcome.broken),
    ]
    named = [
        *_named(str(outcome.error), rows, links, links.distances(clues)),
        *_graded(_last_writes(rows, checked), 1 if outcome.broken else _WEAK, step=0),
    ]
    # A named row may lie far from every fault, where its neighbours are ordinary.
    spread = links.distances([*clues, *((distance + _WEAK, i) for distance, i in named)])
    distances = {i: distance + (1 if i < first_fault else 0) for i, distance in spread.items()}
    for distance, index in named:
        distances[index] = min(distance, distances.get(index, distance))
    return distances


def _graded(indexes: Iterable[int], first: int = 0, step: int = 1) -> list[Start]:
    return [(first + step * rank, index) for rank, index in enumerate(indexes)]


def _of_kind(rows: Sequence[Row], kind: Kind) -> list[int]:
    return [index for index, row in enumerate(rows) if row.entry.kind is kind]


def _site(row: Row) -> Hashable:
    """Return what the rows that come from one line of a program have in common."""
    return row.entry.who, row.call and row.call.method, frozenset(map(key_shape, row.keys))


def _first_of_each_site(rows: Sequence[Row], indexes: Iterable[int]) -> list[int]:
    firsts: dict[Hashable, int] = {}
    for index in indexes:
        row = rows[index]
        if row.call and row.versions and not row.is_upkeep:
            firsts.setdefault(_site(row), index)
    return list(firsts.values())


def _around_fault(fault: Fault, rows: Sequence[Row], links: Links) -> Iterator[Start]:
    """Yield a fault's start and end, what its targets did then, and the writes in and after it."""
    start = bisect_left(rows, fault.start, key=_time)
    end = bisect_right(rows, fault.end, key=_time)
    for index in range(start, end):
        entry = rows[index].entry
        if entry.kind is Kind.PHASE and entry.time in (fault.start, fault.end):
            yield 0, index
            for target in fault.targets:
                yield from ((1, other) for other in links.of_process(target, index))
    during = range(start, end)
    yield from _graded(_first_of_each_site(rows, during), 1)
    yield from _graded(_first_of_each_site(rows, reversed(during)), _WEAK)
    yield from _graded(_first_of_each_site(rows, range(end, len(rows)))[:MAX_ROWS], STEP)
    yield from _graded((i for i in during if rows[i].entry.kind is Kind.LEASE), STEP)


def _time(row: Row) -> int:
    return row.entry.time


def _gone_wrong(rows: Sequence[Row], faults: Sequence[Fault]) -> Iterator[Start]:
    """Yield the calls that failed, were hit, or were slow during a fault."""
    in_force = Periods((fault.start, fault.end) for fault in faults)
    by_site: dict[Hashable, list[int]] = defaultdict(list)
    for index, row in enumerate(rows):
        if (call := row.call) is None or row.is_extra or row.entry.kind is Kind.OPENED:
            continue
        is_slow = call.end - call.start > SLOW_NS and call.method not in WAITING
        is_delayed = is_slow and in_force.overlaps(call.start, call.end)
        if is_delayed or row.entry.kind in (Kind.FAILED, Kind.HIT):
            by_site[_site(row)].append(index)
    harmless = count(STEP)
    for indexes in by_site.values():
        first = rows[indexes[0]]
        base = next(harmless) if first.is_upkeep or first.only_reads else 0
        # The last of a series tells whether the program gave up or went on.
        yield from _graded([indexes[0], indexes[-1], *indexes[1:-1]], base, STEP)


def _outdated(rows: Sequence[Row]) -> Iterator[Start]:
    """Yield reads that missed a write, and unguarded writes over a version that went unread."""
    latest: dict[bytes, Row] = {}
    reads: dict[tuple[str, bytes], tuple[int, int]] = {}
    found: list[tuple[int, ...]] = []
    for index, row in enumerate(rows):
        who = row.entry.who
        for key in row.keys if row.versions and not row.is_upkeep else ():
            read, read_at = reads.pop((who, key), (0, 0))
            old = latest.get(key)
            is_blind = read_at > 0 and not (row.call and row.call.compares())
            if is_blind and old and old.entry.who != who and _revision(old) > read_at:
                found.append((index, read))
            latest[key] = row
        if (call := row.call) and call.only_reads and call.read_at:
            for key in (each.key for each in call.operations() if not each.revision):
                reads[who, key] = index, call.read_at
                old = latest.get(key)
                if old and _revision(old) > call.read_at and _time(old) < call.start - SLOW_NS:
                    found.append((index,))
    for rank, indexes in enumerate(found):
        yield from ((STEP * rank, index) for index in indexes)


def _revision(row: Row) -> int:
    return row.versions[0].change.revision


def _at_failure(
    rows: Sequence[Row], checked: Collection[bytes], *, has_final_check: bool
) -> Iterator[Start]:
    """Yield the failure and what led up to it, which says little if it is a test's final check."""
    for index in _of_kind(rows, Kind.FAILURE)[:1]:
        who = rows[index].entry.who
        earlier = range(index - 1, -1, -1)
        last_step = islice((i for i in earlier if rows[i].entry.who == who), 1)
        if has_final_check and who == "test":
            yield from _graded(last_step, _WEAK)
            continue
        writes = (i for i in earlier if rows[i].versions)
        last_write = islice((i for i in writes if any(k in checked for k in rows[i].keys)), 1)
        yield from _graded([index, *last_step, *last_write], step=0)


def _last_writes(rows: Sequence[Row], checked: Collection[bytes]) -> list[int]:
    """Return the last write of each checked key, unless the check has read many."""
    last = {key: i for i, row in enumerate(rows) if row.versions for key in row.keys}
    return [last[key] for key in checked] if len(checked) <= MAX_NAMED else []


def _named(
    message: str, rows: Sequence[Row], links: Links, distances: dict[int, int]
) -> Iterator[Start]:
    """Yield the rows with the error's words: applied writes first, and those near another clue."""
    named: list[str] = []
    for line in message.splitlines():
        words = [word for word in words_in(line) if word in links.by_word]
        rare = [word for word in words if len(links.by_word[word]) <= RARE]
        if len(rare) <= MAX_NAMED and ", ..." not in line:  # pytest's sample of a collection
            named += words

    def rank(index: int) -> tuple[bool, int]:
        return not rows[index].versions, distances.get(index, MAX_DISTANCE + 1)

    by_rarity = sorted(dict.fromkeys(named), key=lambda w: (w.isdecimal(), len(links.by_word[w])))
    for number, word in enumerate(by_rarity):
        indexes = sorted(links.by_word[word], key=rank)
        is_weak = word.isdecimal() or len(indexes) > RARE
        yield from _graded(indexes[:MAX_NAMED], number + (STEP + 1 if is_weak else 0))


def _dullness(row: Row, checked: Collection[bytes]) -> int:
    """Return the distance to add to a row that tells less than a write of a checked key."""
    if row.entry.kind in (Kind.PHASE, Kind.LEASE):
        return 0
    if row.is_upkeep or row.is_extra:
        return _WEAK
    is_unchecked = bool(row.keys) and not any(key in checked for key in row.keys)
    return [is_unchecked, row.only_reads].count(True)


def _without_repeats(rows: Sequence[Row], indexes: Iterable[int]) -> Iterator[int]:
    seen: Counter[Hashable] = Counter()
    for index in indexes:
        row = rows[index]
        call = None if row.versions else row.call
        same = (
            row.entry.who,
            (call.method, call.code, repr(call.request)) if call else row.entry.words,
        )
        seen[same] += 1
        if seen[same] <= MAX_REPEATS or row.entry.kind is Kind.PHASE:
            yield index
