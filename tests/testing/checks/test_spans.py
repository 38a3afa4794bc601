"""The index of ranges answers as a search through all of them would."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.api.operations import Span
from kvstore.testing.checks.spans import NEVER, Use, Uses

KEYS = st.lists(st.sampled_from([b"a", b"b", b"\0"]), min_size=1, max_size=3).map(b"".join)
SPANS = st.builds(Span, KEYS, st.just(b"") | KEYS).filter(lambda span: span.key < span.limit)
NUMBERS = st.integers(0, 20)


@given(st.lists(st.builds(Use, SPANS, NUMBERS, NUMBERS)), st.lists(st.tuples(SPANS, NUMBERS)))
def test_the_first_overlapping_use_is_found(uses, questions):
    index = Uses(uses)
    for asked, through in questions:
        overlapping = (u for u in uses if u.span.covers(asked.key) or asked.covers(u.span.key))
        starts = (use.start for use in overlapping if use.through >= through)
        assert index.first(asked, through) == min(starts, default=NEVER)
