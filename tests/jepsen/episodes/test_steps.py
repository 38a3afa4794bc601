"""A finding shows the steps that concern what is wrong, and rules on parts of streams hold."""

import pytest

from jepsen.episodes.outcomes import Violation, describe, in_full
from jepsen.episodes.steps import SHOWN, Sent, differing, excerpt
from jepsen.episodes.transport import merge_parts
from kvstore.api.rpcs import find_rpc
from kvstore.pb.rpc_pb2 import AuthUserListResponse, RangeResponse, TxnResponse


def sent(text, rpc, is_refused=False, **fields):
    return Sent(text, find_rpc(rpc).request(**fields), is_refused)


NOISE = [sent("noise", "KV/Put", key=b"z")] * 50


def test_the_requests_on_a_key_and_its_lease_are_shown_however_early_they_came():
    steps = [
        sent("grant", "Lease/LeaseGrant", ID=7),
        sent("other grant", "Lease/LeaseGrant", ID=8),
        sent("put", "KV/Txn", failure=[{"request_put": {"key": b"b", "lease": 7}}]),
        sent("refused", "KV/Put", is_refused=True, key=b"b", lease=8),
        sent("early compaction", "KV/Compact", revision=2),
        *NOISE,
        sent("delete", "KV/DeleteRange", key=b"a", range_end=b"c"),
        sent("other delete", "KV/DeleteRange", key=b"c", range_end=b"d"),
        sent("compaction", "KV/Compact", revision=3),
        "kill",
    ]
    title, lines = excerpt(steps, len(steps) - 3, {b"b"})
    assert lines == ["grant", "put", "delete", "compaction", "kill"]
    assert title == "after 59 steps; these concern 'b'"


def test_the_changes_of_a_users_roles_concern_that_user():
    steps = [
        sent("give", "Auth/UserGrantRole", user="ann", role="red"),
        sent("permit", "Auth/RoleGrantPermission", name="red", perm={"key": b"a"}),
        sent("other", "Auth/RoleGrantPermission", name="blue", perm={"key": b"a"}),
        *NOISE,
        "kill",
    ]
    assert excerpt(steps, len(steps) - 1, {"ann"}).lines == ["give", "permit", "kill"]


@pytest.mark.parametrize("subjects", [(), {b"a"}])
def test_an_alarm_is_shown_however_early_it_came(subjects):
    steps = [
        sent("raise", "Maintenance/Alarm", action="ACTIVATE", alarm="NOSPACE"),
        sent("list", "Maintenance/Alarm", action="GET"),
        *NOISE,
        sent("put", "KV/Put", key=b"a"),
    ]
    assert excerpt(steps, len(steps) - 1, subjects).lines == ["raise", "put"]


def test_the_list_of_steps_has_the_end_of_a_long_request():
    puts = [{"request_put": {"key": b"%d" % number}} for number in range(100)]
    request = find_rpc("KV/Txn").request(success=puts)
    step = Sent(describe("KV/Txn", request), request, is_refused=False)
    assert 'key: "99"' not in str(step)
    assert 'key: "99"' in in_full(step)
    assert [in_full(each) for each in (NOISE[0], "kill")] == ["noise", "kill"]


def test_the_last_request_is_shown_even_if_it_was_refused():
    steps = [sent("put", "KV/Put", key=b"a"), sent("last", "KV/Put", is_refused=True, key=b"b")]
    assert excerpt(steps, None, {b"a"}).lines == ["put", "last"]


@pytest.mark.parametrize("subjects", [(), {b"never written"}])
def test_without_a_step_on_its_subjects_a_finding_shows_what_followed_the_set_up(subjects):
    assert excerpt([*NOISE, "kill"], 49, subjects).lines == ["noise", "kill"]
    assert len(excerpt(NOISE, 0, subjects).lines) == SHOWN + 1


def test_the_subjects_are_the_listed_items_that_differ():
    def listing(*kvs):
        return TxnResponse(responses=[{"response_range": {"kvs": kvs}}])

    got = listing({"key": b"a"}, {"key": b"b", "lease": 1}, {"key": b"c"})
    assert differing(got, listing({"key": b"a"}, {"key": b"b"})) == {b"b", b"c"}
    users = AuthUserListResponse(users=["ann", "bob"])
    assert differing(users, AuthUserListResponse(users=["bob"])) == {"ann"}


FIRST = {"kvs": [{"key": b"a"}]}
LAST = {"kvs": [{"key": b"b"}], "header": {"revision": 3}, "count": 2}


def test_the_parts_of_a_range_stream_are_merged():
    merged = merge_parts([RangeResponse(**FIRST), RangeResponse(**LAST)])
    assert [each.key for each in merged.kvs] == [b"a", b"b"]
    assert merge_parts([RangeResponse(header={})]) == RangeResponse(header={})


@pytest.mark.parametrize(
    ("parts", "problem"),
    [
        ([{**FIRST, "count": 2}, LAST], "part 1 of 2 .* is not the last"),
        ([{**FIRST, "header": {}}, LAST], "part 1 of 2 .* is not the last"),
        ([FIRST, {**LAST, "kvs": []}], "part 2 of 2 .* has no key"),
    ],
)
def test_a_part_that_would_mislead_a_reader_is_a_finding(parts, problem):
    with pytest.raises(Violation, match=problem):
        merge_parts([RangeResponse(**part) for part in parts])
