"""The index of ranges answers as a search through all of them would."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.testing.checks import spans
from kvstore.testing.recording.calls import Span

KEYS = st.lists(st.sampled_from([b"a", b"b", b"\0"]), min_size=1, max_size=3).map(b"".join)
SPANS = st.builds(Span, KEYS, st.just(b"") | KEYS).filter(lambda span: span.key < span.limit)


@given(st.lists(st.tuples(SPANS, st.integers(0, 50))), SPANS)
def test_the_highest_overlapping_number_is_found(numbered, asked):
    overlapping = (n for s, n in numbered if s.covers(asked.key) or asked.covers(s.key))
    assert spans.Highest(numbered).overlapping(asked) == max(overlapping, default=spans.NONE)


def test_it_is_found_in_each_place_of_a_long_range():
    for place in (0, 99, 100, 511, 512, 1023, 1024, 1899, 1900):
        index = spans.Highest((Span(b"%04d" % n), int(n == place)) for n in range(2000))
        assert index.overlapping(Span(b"0100", b"1900")) == (100 <= place < 1900)
