"""The default bump never gives one revision to two writes."""

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.mvcc.bump import REVISIONS_PER_S, bump_by_clock, bump_in_file

NOW_S = datetime(2027, 1, 1, tzinfo=UTC).timestamp()
DAY_S = 24 * 3600

recoveries = st.tuples(
    st.sampled_from([0.01, 1, 60, DAY_S, 365 * DAY_S]),  # how long the cluster then runs
    st.floats(0, 0.9),  # its load, as a part of the clock's rate
    st.integers(0),  # which of the files so far it is recovered from
    st.booleans(),  # restored or forced
)


def restored(saved, now_s):
    stored = saved + bump_in_file(saved)
    return stored + bump_by_clock(stored, now_s)


@given(st.integers(1, 10**11), st.lists(recoveries, max_size=25))
def test_each_recovery_begins_above_all_earlier_writes(revision, history):
    now_s = NOW_S
    files = [revision]
    for seconds, load, file, is_restore in history:
        saved = files[file % len(files)]
        begins = restored(saved, now_s) if is_restore else saved + bump_by_clock(saved, now_s)
        assert revision < begins < 10**14
        revision = begins + int(seconds * load * REVISIONS_PER_S)
        files += [begins, revision]
        now_s += seconds


def test_revisions_have_at_most_14_digits_for_thirty_years():
    assert restored(1, datetime(2057, 1, 1, tzinfo=UTC).timestamp()) < 10**14


def test_a_file_that_is_ahead_of_the_clock_still_gets_other_revisions_each_time():
    saved = restored(1, NOW_S + 365 * DAY_S)
    first, a_minute_later = restored(saved, NOW_S), restored(saved, NOW_S + 60)
    assert saved + 10**9 <= first < a_minute_later - 50_000 < saved + 10**11


def test_a_machine_without_a_clock_skips_a_billion():
    assert bump_by_clock(5, 0.0) == 10**9
