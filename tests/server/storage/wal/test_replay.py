"""The rules of replay, on all small logs and on segments that no `Wal` would write."""

from itertools import product

import pytest

from kvstore.server.storage.errors import WalCorrupt
from kvstore.server.storage.wal import replay as replay_module
from kvstore.server.storage.wal.frame import BATCH, SEAL, SEGMENT, build_frame
from kvstore.server.storage.wal.record import Batch, SegmentHeader, encode_batches, encode_segment
from kvstore.server.storage.wal.replay import LogState, Replay, Retention, replay, segment_name
from raft import ConfState, HardState, SnapshotMeta
from tests.server.storage.wal.files import METADATA, batch, entry

SALT = 99


def entries_of(first, count, first_term=10):
    """Each entry has a term of its own, so that a neighbour's term cannot pass for it."""
    return [entry(index, term=first_term + index) for index in range(first, first + count)]


def test_a_batch_may_follow_unless_it_leaves_a_gap_or_drops_what_is_committed():
    old, new, indexes = ConfState((1,)), ConfState((2,)), (None, 0, 1, 2, 3, 4)
    for committed, at, first, count, commit in product(
        (0, 2), indexes, range(6), (0, 1, 3), indexes
    ):
        state = LogState(HardState(5, 1, committed), old, 3, 5)
        snapshot = None if at is None else SnapshotMeta(at, 6, new)
        hard_state = None if commit is None else HardState(7, 2, commit)
        offered = Batch(hard_state, first, entries_of(first, count), None, snapshot)
        last, term, conf_state = snapshot or (3, 5, old)
        end = (first + count - 1, offered.entries[-1][0]) if count else (last, term)
        expected = LogState(hard_state or state.hard_state, conf_state, *end)
        if snapshot and at <= committed:
            refusal = f"snapshot at {at} .* {committed}$"
        elif count and first not in range(1, last + 2):
            refusal = f"entries from {first} .* {last}$"
        elif expected.hard_state.commit > expected.last_index:
            refusal = f"commit index {expected.hard_state.commit} .* {expected.last_index}$"
        else:
            state.check(offered)
            state.follow(offered)
            assert state == expected
            continue
        with pytest.raises(ValueError, match=refusal):
            state.check(offered)


def log_after(base, count):
    state = LogState(last_index=base + count)
    entries = entries_of(base + 1, count)
    return Replay(state=state, base_index=base, base_term=10 + base, entries=entries)


def test_entries_replace_the_end_of_the_log_even_from_below_its_start():
    for base, first, count in product(range(5), range(1, 6), range(1, 6)):
        log, new = log_after(base, 4), entries_of(first, count, first_term=20)
        log.add(Batch(None, first, new))
        whole = entries_of(0, first) + new
        assert (log.base_index, log.entries) == (base, whole[base + 1 :])
        if base < len(whole):
            assert log.base_term == whole[base][0]


@pytest.mark.parametrize(("limit", "fitting"), [(0, 1), (1, 2), (60, 3), (61, 4), (999, 9)])
def test_a_trimmed_log_begins_after_its_last_dropped_entry(monkeypatch, limit, fitting):
    monkeypatch.setattr(replay_module, "APPLIED_BYTES", limit)
    for base, count, applied, catchup in product((0, 3), range(7), range(11), range(7)):
        log = log_after(base, count)
        log.trim(Retention(applied, catchup))
        newest = min(applied, base + count)
        start = max(base, newest - fitting, min(applied - catchup, newest - 1))
        assert log == log_after(start, base + count - start)


def test_trimming_counts_the_bytes_of_the_newest_applied_entries(monkeypatch):
    monkeypatch.setattr(replay_module, "APPLIED_BYTES", 100)
    for large in range(1, 8):
        log = Replay(entries=[(1, 0, bytes(100 if at == large else 1)) for at in range(1, 8)])
        log.trim(Retention(6, 6))
        assert log.base_index == (large - 2 if 2 <= large <= 6 else 0)


class Forged:
    """A segment that is built frame by frame."""

    def __init__(self, sequence=0, previous=0, last_index=0, kind=SEGMENT, cut=None):
        self.path = f"/data/wal/{segment_name(sequence, last_index + 1)}"
        self.data, self.number, self.crc, self.tail = b"", 1, previous, b""
        start = (last_index, 1, HardState(), ConfState(), METADATA)
        self.add(kind, encode_segment(SegmentHeader(sequence, 1024, SALT, *start))[:cut], salt=0)

    def add(self, kind, payload, salt=SALT):
        parts, self.crc = build_frame(kind, payload, self.number, self.crc, salt)
        self.data += b"".join(parts)
        self.number += 1

    def end_with(self, kind, payload):
        """Add a frame that the next segment is not chained to. Only the first sector is written."""
        parts, _ = build_frame(kind, payload, self.number, self.crc, SALT)
        self.tail = b"".join(parts)[: 512 - len(self.data)]

    def file(self, size=1024):
        return self.path, (self.data + self.tail).ljust(size, b"\0")


def group(*batches):
    return b"".join(encode_batches(batches))


def assert_refused(files, path, offset, reason):
    with pytest.raises(WalCorrupt, match=reason) as refusal:
        replay(files)
    assert (refusal.value.file, refusal.value.offset) == (path, offset)


@pytest.mark.parametrize("count", [1, 2, 3, 4])
def test_only_the_write_in_flight_may_be_torn_and_a_seal_needs_a_successor(count):
    for ends, used in product(product(("open", "sealed", "torn"), repeat=count), (False, True)):
        log, crc = [], 0
        for at, end in enumerate(ends):
            log.append(segment := Forged(at + 3, crc, at))
            if at < count - 1 or used:
                segment.add(BATCH, group(Batch(None, at + 1, [entry(at + 1)])))
            if end != "open":
                segment.end_with(*((SEAL, b"") if end == "sealed" else (BATCH, b"x" * 600)))
            crc = segment.crc
        files, last_index = [each.file() for each in log], count if used else count - 1
        torn = [each for each, end in zip(log, ends, strict=True) if end == "torn"]
        in_flight = log[-1:] if used or ends[-1] == "torn" else log[-2:]
        if damaged := [each for each in torn if each not in in_flight]:
            assert_refused(files, damaged[0].path, len(damaged[0].data), "checksum")
        elif ends[-1] == "sealed":
            missing = Forged(count + 3, last_index=last_index)
            assert_refused(files, missing.path, 0, f"missing: {log[-1].path}")
        else:
            recovered = replay(files).recovered()
            assert recovered.entries == [entry(at + 1) for at in range(last_index)]
            assert len(recovered.notes) == len(torn)


def test_an_intact_frame_with_impossible_content_is_refused_at_its_offset():
    for kind, payload, reason in [
        *((kind, b"", f"unknown kind {kind}") for kind in (0, SEGMENT, 4)),
        (BATCH, b"\x80", "unknown parts"),
        (BATCH, group(batch(3)), "do not follow"),
    ]:
        segment = Forged()
        segment.add(BATCH, group(batch(1)))
        segment.end_with(kind, payload)
        assert_refused([segment.file()], segment.path, len(segment.data), reason)


def test_a_segment_must_begin_with_a_header_that_gives_its_name_and_size():
    path, data = Forged().file()
    for kind in (0, BATCH, SEAL):
        assert_refused([Forged(kind=kind).file()], path, 0, "no valid header")
    assert_refused([(path, bytes(1024))], path, 0, "no valid header")
    assert_refused([Forged(cut=-1).file()], path, 0, "header is cut")
    for size in (1023, 1025):
        assert_refused([Forged().file(size)], path, min(size, 1024), f"{size}, not 1024")
    for other in (Forged(sequence=1), Forged(last_index=1)):
        assert_refused([(other.path, data)], other.path, 0, f"is segment {segment_name(0, 1)}")
        assert_refused([(path, other.file()[1])], path, 0, "going by its header")


def test_a_segment_must_continue_the_one_before():
    first = Forged(3, last_index=7)
    for sequence, crc, last_index in product((3, 4, 5), (-1, 0, 1), (6, 7, 8)):
        second = Forged(sequence, first.crc + crc, last_index)
        files = [first.file(), second.file()]
        if sequence != 4:
            assert_refused(files, Forged(4, last_index=7).path, 0, ": the segment is missing")
        elif crc:
            assert_refused(files, first.path, len(first.data), "end of the segment is missing")
        elif last_index != 7:
            assert_refused(files, second.path, 0, "contradicts")
        else:
            assert replay(files).recovered().snapshot == SnapshotMeta(7, 1)


def test_a_log_that_ends_before_its_start_is_refused():
    segment = Forged(last_index=10)
    segment.add(BATCH, group(batch(9)))
    assert_refused([segment.file()], segment.path, len(segment.data), "index 9, .* start at 10")


@pytest.mark.parametrize("frames_between", [1, 2, 3, 99])
def test_a_log_is_trimmed_at_regular_distances_and_at_its_end(monkeypatch, frames_between):
    segment, trimmed_at, trim = Forged(), [], Replay.trim
    frame_bytes = len(segment.data)
    for index in range(1, 7):
        segment.add(BATCH, group(batch(index, size=50)))
    assert len(segment.data) == 7 * frame_bytes

    def observed(log, retention):
        trimmed_at.append(log.state.last_index)
        trim(log, retention)

    monkeypatch.setattr(Replay, "trim", observed)
    monkeypatch.setattr(replay_module, "TRIM_BYTES", frames_between * frame_bytes)
    assert replay([segment.file()], Retention(5, 2)).base_index == 3
    assert trimmed_at == [*(at for at in range(1, 7) if at % frames_between == 0), 6]
