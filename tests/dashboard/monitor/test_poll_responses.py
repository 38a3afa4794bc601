"""What the members' metrics and member lists add up to: histories, refusals and links."""

from email.utils import formatdate

import pytest

from kvstore.dashboard.monitor.member import take_metrics
from kvstore.dashboard.monitor.metrics import Metrics
from kvstore.dashboard.monitor.poll_responses import CONNECT_S, PollResponses, Response
from kvstore.dashboard.monitor.state import Comparison, MemberState
from kvstore.pb import rpc_pb2

REAL, STRAY = "00000000000000aa", "00000000000000bb"
NOW = 1_000_000


def response(id_, *series, history=REAL, listed="abc", peers="abc", uptime_s=60, **changes):
    """Return the response of a member that serves. Member a leads."""
    lines = [
        f'etcd_server_id{{server_id="{id_}"}} 1',
        "kvstore_reads_refused_total 0",
        f"etcd_server_is_leader {int(id_ == 'a')}",
        f"process_start_time_seconds {NOW - uptime_s:e}",
        *(f'etcd_network_active_peers{{Local="{id_}",Remote="{p}"}} 1' for p in peers if p != id_),
        *[f'kvstore_server_history{{history="{history}"}} 1'] * bool(history),
        *series,
    ]
    usual = {"endpoint": f"http://{id_}:1", "serves": True, "cluster_id": "1", "revision": 7}
    state = MemberState(**usual | changes)
    take_metrics(state, Metrics("\n".join(lines), formatdate(NOW, usegmt=True)))
    members = [
        rpc_pb2.Member(
            ID=int(each, 16),
            name=f"m{each}",
            clientURLs=[f"http://{each}:1"],
            peerURLs=[f"http://{each}:2"],
        )
        for each in listed
    ]
    return Response(state, members)


def refused(id_, reason):
    return f'kvstore_network_peer_refused{{Remote="{id_}",reason="{reason}"}} 1'


def unreachable(id_):
    return f'kvstore_network_peer_unreachable{{Remote="{id_}"}} 1'


def combined(*given):
    return PollResponses(given, []).combined(Comparison())


def kinds(state):
    return [problem.kind for problem in state.problems]


@pytest.mark.parametrize("histories", [(REAL, REAL, REAL), (REAL, "", REAL), ("", "", "")])
def test_members_with_one_history_or_none_are_healthy(histories):
    state = combined(*(response(i, history=h) for i, h in zip("abc", histories, strict=True)))
    assert (state.summary, state.problems) == ("3 of 3 members serve; ma leads.", [])


@pytest.mark.parametrize("given", [1, 2, 3])
def test_a_member_of_another_history_is_reported_once_and_does_not_count_as_serving(given):
    answers = [
        response("b", refused("a", "history"), peers="c"),
        response("a", refused("b", "history"), history=STRAY, listed="a", peers="", revision=99),
        response("c", refused("a", "history"), peers="b"),
    ]
    state = PollResponses(answers[:given], answers[given:]).combined(Comparison())
    assert state.summary == "2 of 3 members serve; ma has another history."
    assert (kinds(state), state.leader, state.revision) == (["history"], "", 7)
    assert f"{STRAY} on ma at http://a:1." in state.problems[0].text
    assert [member.id for member in PollResponses(answers, []).comparable()] == ["b", "c"]


def test_of_two_histories_with_one_response_each_the_larger_cluster_is_shown():
    stray = response("a", "etcd_server_proposals_applied_total 99", history=STRAY, listed="a")
    assert list(PollResponses([stray, response("b")], []).uncovered()) == ["http://c:1"]


def test_an_endpoint_of_another_history_and_the_member_with_its_id_do_not_hide_each_other():
    given = [response("a", history=STRAY, listed="a", endpoint="http://x:1"), response("b")]
    assert list(PollResponses(given, []).uncovered()) == ["http://a:1", "http://c:1"]
    state = PollResponses(given, [response("a"), response("c")]).combined(Comparison())
    assert kinds(state) == ["history"]
    assert f"{STRAY} on ma at http://x:1." in state.problems[0].text
    assert state.members[0].endpoint == "http://a:1"
    assert state.summary == "3 of 3 members serve; ma leads; http://x:1 has another history."


def test_a_member_that_was_restored_with_new_ids_is_not_taken_for_silent():
    restored = response("d", history=STRAY, listed="d", endpoint="http://c:1", cluster_id="2")
    state = PollResponses([response("a")], [response("b"), restored]).combined(Comparison())
    assert kinds(state) == ["history"]
    assert state.summary == "2 of 3 members serve; ma leads; mc has another history."


def test_a_stray_founder_that_is_asked_alone_reports_whom_it_refuses():
    refusals = refused("b", "history"), refused("c", "history")
    (problem,) = combined(response("a", *refusals, history=STRAY, listed="a", peers="")).problems
    assert problem.text.startswith("ma refuses processes that claim to be member b and member c")
    assert "The wrong one may be ma." in problem.text


@pytest.mark.parametrize(
    ("reason", "words"),
    [
        ("history", "different histories"),
        ("snapshot", "another snapshot"),
        ("directory", "another data directory"),
        ("novel", "novel"),
    ],
)
def test_members_that_refuse_the_same_process_share_one_problem(reason, words):
    state = combined(
        response("a", refused("c", reason)), response("b", refused("c", reason)), response("c")
    )
    (problem,) = state.problems
    assert problem.text.startswith("ma and mb refuse a process that claims to be mc: ")
    assert problem.kind == "refused" and words in problem.text and "--join-replace" in problem.text


def test_a_peer_url_that_several_members_cannot_reach_is_one_problem():
    state = combined(
        response("a", unreachable("c")), response("b", unreachable("c")), response("c")
    )
    (problem,) = state.problems
    assert problem.text.startswith("ma and mb cannot reach mc at its peer URL http://c:2.")
    assert problem.command == "kvstore member update c --peer-urls=URL"


def test_the_link_between_two_unreachable_members_is_not_a_third_problem():
    first = response("a", unreachable("b"), unreachable("c"))
    state = combined(first, response("b", peers="a"), response("c", peers="a"))
    assert kinds(state) == ["unreachable", "unreachable"]
    assert [link.up for link in state.links] == [True, True, False]


@pytest.mark.parametrize(
    ("changes", "up", "expected"),
    [
        ({"uptime_s": CONNECT_S}, False, ["link"]),
        ({"uptime_s": CONNECT_S - 1}, None, []),
        ({"peers": "ab"}, True, []),
        ({"serves": False}, None, ["not-serving"]),
    ],
)
def test_members_that_never_connected_are_reported_once_they_have_had_time(changes, up, expected):
    state = combined(
        response("a"), response("b", peers="a"), response("c", **{"peers": "a"} | changes)
    )
    assert (state.links[2].up, kinds(state)) == (up, expected)


def test_the_link_to_a_member_without_metrics_stays_unknown():
    bare = MemberState(id="c", endpoint="http://c:1", answers=True, serves=True)
    state = combined(response("a"), response("b", peers="a"), Response(bare, []))
    assert (state.links[2].up, state.problems) == (None, [])
