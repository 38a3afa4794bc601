"""What a state is called, on both sides of each threshold."""

import re
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cli.status import in_words
from kvstore.client.settings import Settings
from kvstore.dashboard.monitor.diagnosis import MAX_LAG, problems_of, summary_of
from kvstore.dashboard.monitor.metrics import Metrics
from kvstore.dashboard.monitor.state import ClusterState, Comparison, Link, MemberState
from kvstore.server.identity.waiting import Reason
from kvstore.server.main.identities import METRIC_LABELS


def cluster(links=(), **last):
    well = {"answers": True, "serves": True, "lag": 0, "db_bytes": 1, "quota_bytes": 100}
    well |= {"has_metrics": True, "alarms_known": True}
    members = [
        MemberState(**{"id": id_, "name": id_, "endpoint": f"http://{id_}:1", **well, **changes})
        for id_, changes in (("a", {}), ("b", {}), ("c", last))
    ]
    facts = {"quorum": True, "leader": "a", "revision": 7, "member_list": "current"}
    return ClusterState(members, list(links), **facts)


@pytest.mark.parametrize(
    ("changes", "kinds"),
    [
        ({}, []),
        ({"lag": MAX_LAG}, []),
        ({"lag": MAX_LAG + 1}, ["lag"]),
        ({"log_stalled": True}, ["disk"]),
        ({"db_bytes": 79}, []),
        ({"db_bytes": 80}, ["quota"]),
        ({"db_bytes": 120, "alarms": [("NOSPACE", "c")]}, ["nospace"]),
        ({"alarms": [("CORRUPT", "c")]}, ["corrupt"]),
        ({"serves": False, "alarms": [("NOSPACE", "c")]}, ["not-serving"]),
        ({"serves": False, "answers": False}, ["down"]),
        ({"serves": False, "answers": False, "endpoint": ""}, ["unstarted"]),
        ({"links": [Link(("a", "b"), None)]}, []),
        ({"links": [Link(("a", "b"), False)]}, ["link"]),
        ({"links": [Link(("a", "c"), False)], "serves": False, "answers": False}, ["down"]),
    ],
)
def test_each_problem_is_reported_once_with_a_command(changes, kinds):
    problems = problems_of(cluster(**changes))
    assert [problem.kind for problem in problems] == kinds
    assert all(
        "kvstore " in problem.command and "etcdctl" not in problem.text for problem in problems
    )


@pytest.mark.parametrize(
    ("member", "command"), [("c", "hashkv"), ("0", "hashkv"), ("dead", "alarm disarm")]
)
def test_the_alarm_of_a_removed_member_only_needs_disarming(member, command):
    (problem,) = problems_of(cluster(alarms=[("CORRUPT", member)]))
    assert command in problem.command


@pytest.mark.parametrize(("db_bytes", "discards"), [(79, False), (80, True), (None, True)])
def test_nospace_costs_the_history_only_if_a_database_may_be_full(db_bytes, discards):
    (problem,) = problems_of(cluster(db_bytes=db_bytes, alarms=[("NOSPACE", "c")]))
    assert ("compaction" in problem.command) == discards
    assert problem.command.endswith("kvstore alarm disarm")


def test_without_the_member_list_no_member_is_taken_for_removed():
    state = cluster(name="http://c:1", alarms=[("CORRUPT", "dead")])
    del state.members[:2]
    state.member_list = "unknown"
    _, problem = problems_of(state)
    assert "hashkv" in problem.command and "removed" not in problem.text


@pytest.mark.parametrize("error", ["connection refused", "timed out", "Socket closed"])
def test_only_a_member_without_a_process_is_to_be_started(error):
    (problem,) = problems_of(cluster(serves=False, answers=False, error=error))
    assert ("Start it" in problem.text) == (error == "connection refused")


@pytest.mark.parametrize("down", [2, 3])
def test_kvstore_local_is_advised_only_if_no_member_answers(down):
    state = cluster()
    state.quorum = False
    state.members[:down] = [
        replace(member, serves=False, answers=False, error="connection refused")
        for member in state.members[:down]
    ]
    (text,) = (problem.text for problem in problems_of(state) if problem.kind == "down")
    assert ("run kvstore local" in text, "kvstore fault heal" in text) == (down == 3, True)


def test_no_name_is_wrapped_at_its_hyphen():
    for length in range(60, 100):
        state = cluster(name=f"{'x' * length} etcd-member-one", lag=MAX_LAG + 1)
        state.problems = problems_of(state)
        assert "etcd-member-one" in in_words(state, Settings(""), "a:1").partition("!")[2]


def test_names_from_the_cluster_reach_the_terminal_as_text():
    state = cluster(name="c\x1b[2J\n", endpoint="http://c;rm\x1b", serves=False, answers=False)
    state.summary, state.problems = summary_of(state), problems_of(state)
    words = in_words(state, Settings(""), "a:1")
    assert words.replace("\n", "").isprintable()
    assert r"ETCDCTL_ENDPOINTS=$'http://c;rm\x1b' kvstore" in words


def test_metrics_are_read_as_go_prints_them():
    metrics = Metrics(
        "etcd_server_quota_backend_bytes 2.147483648e+09\netcd_server_is_leader NaN\n"
        'etcd_network_active_peers{Local="a",Remote="b"} 1\n<html>\n'
    )
    assert metrics.value("etcd_server_quota_backend_bytes") == 2**31
    assert metrics.value("etcd_server_is_leader") is None
    assert metrics.series("etcd_network_active_peers") == [({"Local": "a", "Remote": "b"}, 1)]


def test_members_that_are_silent_in_the_same_way_share_one_remedy():
    state = cluster(serves=False, answers=False, error="timed out")
    for member in state.members[:2]:
        member.serves, member.answers, member.error = False, False, "connection refused"
    state.quorum = False
    refused, timed_out = problems_of(state)
    assert refused.text.startswith("a and b do not answer (connection refused). Start each")
    assert refused.command == "ETCDCTL_ENDPOINTS=http://a:1,http://b:1 kvstore endpoint health"
    assert timed_out.text.startswith("c does not answer (timed out).")


@pytest.mark.parametrize("groups", [[["a"], ["b"]], [["a"], ["b"], ["c"]]])
def test_without_a_majority_no_member_is_blamed_for_data_that_differs(groups):
    state = cluster()
    del state.members[len(groups) :]
    state.comparison = Comparison("hash", 7, [id_ for (id_,) in groups], groups)
    (problem,) = problems_of(state)
    assert problem.kind == "data" and "at revision 7, and no majority agrees" in problem.text


IDS = st.sampled_from("abcx")
ANY_MEMBER = st.fixed_dictionaries(
    {
        "answers": st.booleans(),
        "history": st.sampled_from(["", "1", "1", "2"]),
        "db_bytes": st.sampled_from([1, 90]),
        "lag": st.sampled_from([None, MAX_LAG + 1]),
        "alarms": st.lists(st.tuples(st.sampled_from(["NOSPACE", "CORRUPT"]), IDS), max_size=1),
        "unreachable_peers": st.lists(IDS, max_size=1),
        "refused_peers": st.lists(
            st.tuples(IDS, st.sampled_from(sorted({*METRIC_LABELS.values()}))), max_size=2
        ),
        "waiting": st.lists(st.tuples(IDS, st.sampled_from(list(Reason))), max_size=1),
    },
    optional={"endpoint": st.just(""), "version": st.just("3.6.0")},
)
NEEDS_QUORUM = re.compile(
    r"--join-replace|--cluster|kvstore (alarm|compaction|member (?!list.*--consistency=s))"
)


@given(st.lists(ANY_MEMBER, min_size=3, max_size=3), st.booleans(), st.booleans())
def test_no_advice_destroys_data_or_needs_a_quorum_that_is_missing(drawn, quorum, differs):
    state = cluster()
    state.quorum = quorum
    state.members = [
        replace(member, serves=quorum and changes["answers"], **changes)
        for member, changes in zip(state.members, drawn, strict=True)
    ]
    if differs:
        state.comparison = Comparison("hash", 7, ["a", "b", "c"], [["a", "b"], ["c"]])
    for problem in problems_of(state, [MemberState(endpoint="stray")], state.members):
        said = f"{problem.text} {problem.command}"
        assert not re.search(r"\b(empty|remove|delete) its", said)
        assert quorum or not NEEDS_QUORUM.search(said)
        assert not quorum or problem.kind != "quorum"


def test_without_a_quorum_the_longest_log_of_the_latest_term_is_the_newest():
    state = cluster(last_log_term=3, last_log_index=8, applied_index=5)
    state.quorum = False
    state.members[0] = replace(state.members[0], last_log_term=2, last_log_index=9, applied_index=7)
    assert "c has the newest data" in problems_of(state)[0].text


def test_no_member_is_called_the_newest_among_members_with_different_data():
    for history, reason in product(("", "1", "2"), set(METRIC_LABELS.values())):
        state = cluster(history="1", refused_peers=[("x", reason)])
        state.quorum = False
        endpoints = [*state.members, MemberState(endpoint="other", history=history)]
        [text] = [each.text for each in problems_of(state, (), endpoints) if each.kind == "quorum"]
        is_comparable = history != "2" and reason == "directory"
        assert ("newest" in text, "you want to keep" in text) == (is_comparable, not is_comparable)


def test_two_branches_that_both_serve_are_left_to_the_operators_choice():
    state = cluster([Link(("a", "c"), False)], refused_peers=[("a", "branch")], leader="c")
    state.members[0].refused_peers = [("c", "branch")]
    state.comparison = Comparison("hash", 7, ["a", "b", "c"], [["a", "b"], ["c"]])
    (problem,) = problems_of(state, (), state.members)
    assert "http://a:1 and http://b:1; http://c:1" in problem.text and "Choose" in problem.text
    assert "2 separate clusters" in summary_of(state, (), state.members)
