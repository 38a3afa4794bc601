"""Work that is cut into slices has the same result, and pauses once for each full slice."""

from itertools import product
from random import Random

from kvstore.server.mvcc.scan import scan_slice
from kvstore.server.mvcc.steps import (
    SLICE_BYTES,
    SLICE_KEYS,
    Slice,
    drain,
    in_one_slice,
    join_steps,
    sorted_steps,
)
from kvstore.server.storage.backend.contract import LEASES
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.mvcc.limits import lower_limits


def test_a_function_runs_in_the_first_slice_and_not_before():
    items = [1, 2]
    steps = in_one_slice(items.pop)
    assert items == [1, 2]
    assert drain(steps) == 2
    assert list(in_one_slice(items.pop)) == items == []


def test_a_slice_is_full_when_its_shares_of_keys_and_bytes_add_up():
    work = Slice()
    for quarters in range(4):
        assert not work.fills(0, SLICE_BYTES * quarters // 4)
        assert not work.fills(SLICE_KEYS * (4 - quarters) // 4 - 1)
        assert work.fills(1)


def test_work_beyond_a_slice_does_not_shorten_the_next():
    work = Slice(3)
    assert work.fills(100)
    assert [work.fills(1) for _ in range(6)] == [False, False, True] * 2


def test_keys_are_sorted_one_slice_at_a_time():
    random = Random(0)
    for count, size in product(range(12), range(1, 5)):
        keys = [random.randbytes(1) for _ in range(count)]
        assert list(drain(sorted_steps(keys, size))) == sorted(keys)
        assert len(list(sorted_steps(keys, size))) == max(count - 1, 0) // size


def test_a_long_join_pauses_after_each_slice_and_frees_its_pieces(monkeypatch):
    lower_limits(monkeypatch, SLICE_KEYS=5, SLICE_BYTES=10)
    pieces = [b"%02d" % number for number in range(100)]
    assert drain(join_steps(pieces.copy())) == b"".join(pieces)
    assert [len(pieces) for _ in join_steps(pieces)] == list(range(95, -1, -5))


def test_a_join_of_few_bytes_or_of_one_piece_does_not_pause(monkeypatch):
    lower_limits(monkeypatch, SLICE_BYTES=10)
    for pieces in ([], [b"a", b"b"] * 10, [bytes(1000)]):
        assert drain(join_steps(pieces.copy())) == b"".join(pieces)
        assert list(join_steps(pieces)) == []


def test_a_scan_tells_the_backend_how_much_it_needs(monkeypatch):
    """The backend would otherwise merge all pending writes for each slice."""
    backend, offered = MemoryBackend(), []
    for key in range(9):
        backend.put(LEASES, b"%d" % key, b"")
    scan = backend.scan
    monkeypatch.setattr(backend, "scan", lambda *asked: offered.extend(scan(*asked)) or offered)
    assert scan_slice(backend, LEASES, b"", None, 3)[0] == offered[:-1]


def test_a_scan_ends_a_slice_at_the_first_limit_and_resumes_without_a_gap(monkeypatch):
    lower_limits(monkeypatch, SLICE_BYTES=3)
    for sizes, limit in product(product((0, 1, 2, 4), repeat=3), (1, 2, 3, 4)):
        backend = MemoryBackend()
        pairs = [(b"k" + bytes(position), bytes(size)) for position, size in enumerate(sizes)]
        for key, value in [(b"j", b""), *pairs, (b"l", b"")]:
            backend.put(LEASES, key, value)
        count = min(limit, sum(sum(sizes[:position]) < 3 for position in range(3)))
        cursor = pairs[count][0] if count < 3 else None
        assert scan_slice(backend, LEASES, b"k", b"l", limit) == (pairs[:count], cursor)
