"""What is checked before a change of members is proposed."""

from collections.abc import Callable
from itertools import combinations_with_replacement, product

import pytest

from kvstore.api.errors import (
    LEARNER_NOT_READY,
    MEMBER_BAD_URLS,
    MEMBER_NOT_ENOUGH_STARTED,
    UNHEALTHY,
    EtcdError,
    Status,
)
from kvstore.server.membership.cluster import Cluster, MemberInfo
from kvstore.server.membership.rules import (
    MAX_PEER_URLS_BYTES,
    check_add,
    check_peer_urls,
    check_promote,
    check_ready,
    check_remove,
)
from kvstore.server.storage.backend.memory import MemoryBackend

NOW = 1000.0
LONG, SHORT = NOW - 5.1, NOW - 5
"""A connection counts after more than five seconds."""
OWN, LEARNER, STRANGER = 3, 8, 9


def situations():
    """Yield each cluster of up to five voters and a learner, as member `OWN` sees it.

    With it come the arguments of a check, and the voters: all, the started and the healthy ones.
    """
    kinds = list(product(("", "m"), (None, SHORT, LONG)))
    for own_name, count in product(("", "m"), range(5)):
        for peers in combinations_with_replacement(kinds, count):
            voters = {OWN: (own_name, None)} | dict(zip((1, 4, 2, 5), peers, strict=False))
            infos = [MemberInfo(i, name, ()) for i, (name, _) in voters.items()]
            infos.append(MemberInfo(LEARNER, "m", (), is_learner=True))
            connected = {i: since for i, (_, since) in voters.items() if since}
            yield (
                Cluster.write(MemoryBackend(), 1, infos),
                {"own_id": OWN, "connected": connected | {LEARNER: LONG}, "now": NOW},
                set(voters),
                {i for i, (name, _) in voters.items() if name},
                {OWN} | {i for i, since in connected.items() if since == LONG},
            )


def is_quorum(some, voters):
    return len(some & voters) > len(voters - some)


def outcome(check: Callable[..., None], *arguments, **options) -> Status | None:
    try:
        check(*arguments, **options)
    except EtcdError as error:
        return error.status
    return None


def test_started_voters_are_a_quorum_of_one_more() -> None:
    """CLU-06, CLU-07: one may become two; an addition of a learner does not ask for it."""
    for cluster, view, voters, started, _ in situations():
        enough = is_quorum(started, voters | {STRANGER}) or started == voters == {OWN}
        as_learner = outcome(check_add, cluster, learner=True, **view)
        expected = as_learner if enough else MEMBER_NOT_ENOUGH_STARTED
        assert outcome(check_add, cluster, learner=False, **view) is expected, (started, view)


def test_this_member_is_connected_to_a_quorum_of_one_more() -> None:
    """CLU-08: for learners too; for five seconds."""
    for cluster, view, voters, _, healthy in situations():
        expected = None if is_quorum(healthy, voters | {STRANGER}) or voters == {OWN} else UNHEALTHY
        assert outcome(check_add, cluster, learner=True, **view) is expected, (voters, view)


def test_those_who_stay_are_a_quorum() -> None:
    """CLU-09, CLU-10: what is down may go, a learner always."""
    for cluster, view, voters, started, healthy in situations():
        assert outcome(check_remove, cluster, LEARNER, **view) is None
        for member in (*voters, STRANGER):
            staying, expected = voters - {member}, None
            if not is_quorum(started, staying):
                expected = MEMBER_NOT_ENOUGH_STARTED
            # One healthy voter is subtracted, even if the removed one has only just connected.
            elif member in (OWN, *view["connected"]) and 2 * (len(healthy) - 1) <= len(staying):
                expected = UNHEALTHY
            assert outcome(check_remove, cluster, member, **view) is expected, (member, view)


def test_promoted_learner_counts_as_started() -> None:
    """CLU-13."""
    for cluster, _, voters, started, _ in situations():
        enough = is_quorum(started | {LEARNER}, voters | {LEARNER})
        assert outcome(check_promote, cluster) is (None if enough else MEMBER_NOT_ENOUGH_STARTED)


@pytest.mark.parametrize(
    ("learner", "leader", "expected"),
    [(0, 5, LEARNER_NOT_READY), (899, 1000, LEARNER_NOT_READY), (900, 1000, None), (1, 1, None)],
)
def test_learner_has_nine_tenths_of_the_leaders_log(
    learner: int, leader: int, expected: Status | None
) -> None:
    """CLU-13."""
    assert outcome(lambda: check_ready(learner, leader)) is expected


def test_peer_urls_are_checked_and_sorted() -> None:
    """CLU-03."""
    assert check_peer_urls([" http://b:1", "https://a:2"]) == ("http://b:1", "https://a:2")
    assert check_peer_urls(["unix://c", "http://:1"]) == ("http://:1", "unix://c")
    for bad in ([], ["http://a"], ["http://a:1", ""], ["a:1"], ["http://a:1/x"]):
        with pytest.raises(EtcdError) as caught:
            check_peer_urls(bad)
        assert caught.value.status is MEMBER_BAD_URLS


def test_length_of_peer_urls_is_bounded() -> None:
    for others in ([], ["http://a:1"], ["http://a:1", "http://ü:1"]):
        capacity = MAX_PEER_URLS_BYTES - sum(len(each.encode()) + 1 for each in others)
        url = "unix://".ljust(capacity, "x")
        assert check_peer_urls([*others, url]) == (*others, url)
        assert outcome(check_peer_urls, [*others, url + "x"]) is MEMBER_BAD_URLS


class Unread(str):
    """A URL that nobody may look into."""

    def strip(self, chars: str | None = None, /) -> str:
        raise AssertionError(self)


def test_no_url_is_read_of_a_list_that_is_too_long() -> None:
    """A request has capacity for 100,000 of them, which take a second."""
    with pytest.raises(EtcdError) as caught:
        check_peer_urls([Unread("http://a:1")] * MAX_PEER_URLS_BYTES)
    assert caught.value.status is MEMBER_BAD_URLS
