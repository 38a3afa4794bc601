"""Merged permissions answer as each key asked alone would."""

from itertools import combinations_with_replacement, product

from hypothesis import assume, given
from hypothesis import strategies as st

from kvstore.server.auth.ranges import FROM_KEY, Ranges, cover_together

KEYS = [bytes(pair) for pair in ((a, b) for a in b"abcd" for b in b"\0ax")] + [b"a", b"b", b"d"]
"""All keys that exist in the model, some of them neighbours: nothing lies between b"a" and
b"a\\0"."""

key = st.sampled_from(KEYS)
intervals = st.tuples(key, st.one_of(key, st.just(b""), st.just(FROM_KEY)))


def contains(interval: tuple[bytes, bytes], wanted: bytes) -> bool:
    start, end = interval
    if not end:
        return wanted == start
    return wanted >= start and (end == FROM_KEY or wanted < end)


@given(st.lists(intervals, max_size=8), key)
def test_a_key_is_covered_if_one_permission_has_it(
    granted: list[tuple[bytes, bytes]], wanted: bytes
) -> None:
    """AUT-23."""
    assert Ranges(granted).covers(wanted) == any(contains(one, wanted) for one in granted)


def covered_step_by_step(granted: list[tuple[bytes, bytes]], start: bytes, end: bytes) -> bool:
    """Walk from `start` to `end` on permissions that have the key reached so far."""
    at = start
    while end == FROM_KEY or at < end:
        steps = [one for one in granted if contains(one, at)]
        if not steps:
            return False
        if any(range_end == FROM_KEY for _, range_end in steps):
            return True
        at = max(range_end or only + b"\0" for only, range_end in steps)
    return True


@given(st.lists(intervals, max_size=8), key, st.one_of(key, st.just(FROM_KEY)))
def test_an_interval_is_covered_if_permissions_lead_through_it_without_a_gap(
    granted: list[tuple[bytes, bytes]], start: bytes, end: bytes
) -> None:
    """AUT-23."""
    assume(end == FROM_KEY or start < end)
    assert Ranges(granted).covers(start, end) == covered_step_by_step(granted, start, end)


@given(
    st.lists(st.lists(intervals, max_size=4), max_size=4), key, st.one_of(key, st.just(FROM_KEY))
)
def test_roles_cover_together_what_their_merged_permissions_cover(roles, start, end):
    """AUT-23."""
    assume(end == FROM_KEY or start < end)
    merged = Ranges(each for role in roles for each in role)
    together = cover_together(list(map(Ranges, roles)), start, None if end == FROM_KEY else end)
    assert together == merged.covers(start, end)


def test_a_permission_for_one_key_covers_it_and_not_the_next():
    for only in (bytes([byte]) for byte in range(256)):
        ranges = Ranges([(only, b"")])
        assert ranges.covers(only) and not ranges.covers(only + b"\0")


def test_a_permission_for_the_empty_key_gives_no_other() -> None:
    """Its end would read as the mark for all keys."""
    assert not Ranges([(b"", b"")]).covers(b"a")


def test_a_request_for_an_empty_interval_needs_its_first_key() -> None:
    ranges = Ranges([(b"b", b"d")])
    assert ranges.covers(b"c", b"a")
    assert not ranges.covers(b"d", b"a")


def test_any_three_permissions_on_neighbouring_keys_cover_exactly_their_union():
    """AUT-23."""
    keys = (b"a", b"a\0", b"b", b"c")
    every = list(product(keys, (b"", FROM_KEY, *keys[1:])))
    # With one key from each gap, these stand for all keys.
    probes = (*keys, b"ax", b"bx", b"cx")
    members = {one: {each for each in probes if contains(one, each)} for one in every}
    for granted in combinations_with_replacement(reversed(every), 3):
        ranges, union = Ranges(granted), set().union(*map(members.get, granted))
        for asked, wanted in members.items():
            assert ranges.covers(*asked) == ({asked[0], *wanted} <= union), (granted, asked)
