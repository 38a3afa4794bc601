"""Advice that can discard data rests on what members say, never on a response that is missing."""

import re
from dataclasses import dataclass, replace
from itertools import combinations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from kvstore.dashboard.monitor.poll_responses import PollResponses, Response
from kvstore.dashboard.monitor.silence import REFUSED, TIMED_OUT
from kvstore.dashboard.monitor.state import Comparison, MemberState
from kvstore.pb import rpc_pb2

CALLS = frozenset({"read", "status", "list", "compare"})
ALL = CALLS | {"metrics"}
DISCARDS = re.compile(
    r"--force-new-cluster|\S+ has the newest data|--join-replace|member remove \w+|Disarm it"
    r"|compaction|aside"
)


@dataclass(frozen=True)
class Truth:
    """A cluster of kvstore as it is. Each member is a letter, which is also its id."""

    voters: str
    learners: str = ""
    down: frozenset = frozenset()
    cuts: frozenset = frozenset()
    """Pairs such as "ab"."""
    electing: bool = False
    newest_first: str = "abcdef"
    other_data: frozenset = frozenset()
    newcomer: str = ""
    """Members that are cut off from the leader have missed that it was added, and has an alarm."""
    late: str = ""
    """They have also missed that this one has started."""

    @property
    def ids(self):
        return self.voters + self.learners

    def connected(self, one, other):
        return self.down.isdisjoint((one, other)) and "".join(sorted(one + other)) not in self.cuts

    @property
    def candidate(self):
        for id_ in self.voters:
            if 2 * sum(self.connected(id_, other) for other in self.voters) > len(self.voters):
                return id_
        return ""

    def follows(self, id_):
        return bool(self.candidate) and not self.electing and self.connected(id_, self.candidate)

    def answer(self, id_, withheld, error):
        got = set() if id_ in self.down else ALL - withheld
        follows, learner = self.follows(id_), id_ in self.learners
        serves = "read" in got and (follows or learner)
        state = MemberState(endpoint=f"http://{id_}:1", serves=serves, error=error * (not serves))
        if serves or got & {"status", "list"}:
            state.answers, state.id, state.cluster_id = True, id_, "1"
        if got & {"status", "metrics"}:
            state.has_leader, state.alarms_known = follows or learner, True
            state.alarms = [("CORRUPT", self.newcomer)] * (follows and bool(self.newcomer))
        if "metrics" in got:
            state.answers, state.id, state.has_metrics, state.is_kvstore = True, id_, True, True
            state.peers = {other: self.connected(id_, other) for other in self.ids if other != id_}
            state.last_log_index = 100 - self.newest_first.index(id_)
        state.learner = learner and state.answers
        return Response(state, self.member_list(id_) if "list" in got else [])

    def member_list(self, asked):
        missed = "" if self.follows(asked) or not self.follows(self.candidate) else self.ids
        return [
            rpc_pb2.Member(ID=int(id_, 16), isLearner=id_ in self.learners)
            if id_ == self.late != asked and missed
            else rpc_pb2.Member(
                ID=int(id_, 16),
                name=id_,
                clientURLs=[f"http://{id_}:1"],
                isLearner=id_ in self.learners,
            )
            for id_ in self.ids
            if not (id_ == self.newcomer != asked and missed)
        ]

    def seen(self, withheld=None, error=TIMED_OUT):
        """Return the state that a client sees which does not get these answers of each member."""
        withheld = {id_: (withheld or {}).get(id_, set()) for id_ in self.ids}
        responses = PollResponses([self.answer(id_, withheld[id_], error) for id_ in self.ids], [])
        compared = [m.id for m in responses.comparable() if "compare" not in withheld[m.id]]
        groups = [[i for i in compared if (i in self.other_data) == odd] for odd in (False, True)]
        groups = sorted(groups, key=len, reverse=True) if all(groups) else []
        return responses.combined(Comparison("hash" if compared else "none", 7, compared, groups))


@st.composite
def truths(draw):
    voters, learners = "abcde"[: draw(st.integers(1, 5))], draw(st.sampled_from(["", "f"]))
    ids = voters + learners
    some, pairs = st.frozensets(st.sampled_from(ids)), ["".join(p) for p in combinations(ids, 2)]
    return Truth(
        voters,
        learners,
        down=draw(some),
        cuts=draw(st.frozensets(st.sampled_from(pairs or [""]))),
        # Without a member list, a silent learner counts as a voter, and may hide an election.
        electing=draw(st.sampled_from([False, False, not learners])),
        newest_first="".join(draw(st.permutations(ids))),
        other_data=draw(some),
        newcomer=draw(st.sampled_from(["", learners])),
        late=draw(st.sampled_from(["", *ids])),
    )


WITHHELD = st.dictionaries(
    st.sampled_from("abcdef"),
    st.sampled_from([ALL, CALLS]) | st.frozensets(st.sampled_from(sorted(ALL))),
)
ERRORS = st.sampled_from([TIMED_OUT, REFUSED])


def discarding(state):
    """Return the steps that can discard data, and the members that are blamed for their data."""
    names = {member.name: member.id for member in state.members}
    steps = set()
    for problem in state.problems:
        said = f"{problem.text} {problem.command}"
        steps |= {re.sub(r"http://(\w):1", r"\1", step) for step in DISCARDS.findall(said)}
        if blamed := re.match(r"The data of (.*) differs from", said):
            steps |= {f"replace {names[name]}" for name in re.split(", | and ", blamed[1])}
    return steps


def kinds(state):
    return [problem.kind for problem in state.problems]


def hidden(truth, withheld):
    """Return the members that neither the client nor any member that answers it can reach."""
    heard = [i for i in truth.ids if truth.answer(i, withheld.get(i, set()), "").state.answers]
    return {i for i in truth.ids if not any(truth.connected(i, other) for other in heard)}


@given(truths(), WITHHELD, ERRORS)
@example(Truth("abc"), dict.fromkeys("abc", CALLS), TIMED_OUT)
@example(Truth("abc", cuts=frozenset({"ac"})), {"a": ALL, "b": ALL}, REFUSED)
@example(Truth("abc", cuts=frozenset({"ac"})), {"a": ALL, "b": ALL, "c": {"metrics"}}, REFUSED)
@example(Truth("abc", "f"), dict.fromkeys("abc", ALL), TIMED_OUT)
@example(Truth("abcde", down=frozenset("cde")), {"a": ALL}, TIMED_OUT)
@example(Truth("abcde", other_data=frozenset("ab")), {"d": ALL, "e": ALL}, TIMED_OUT)
@example(Truth("abc", cuts=frozenset({"ac", "bc"})), {"a": ALL, "b": ALL}, REFUSED)
@example(
    Truth("abc", "f", down=frozenset("f"), cuts=frozenset({"ac"}), late="f"),
    {"a": {"list"}, "b": {"list"}},
    REFUSED,
)
@example(
    Truth("abc", "f", cuts=frozenset({"ac"}), newcomer="f"),
    {"a": {"list"}, "b": {"list"}, "f": ALL},
    REFUSED,
)
def test_withheld_responses_add_no_advice_that_can_discard_data(truth, withheld, error):
    state = truth.seen(withheld, error)
    allowed = discarding(truth.seen())
    if state.quorum_lost:
        # No client can tell hidden members from dead ones. If they serve, it must send to them.
        allowed = discarding(replace(truth, down=hidden(truth, withheld)).seen())
        assert not truth.candidate or "first run kvstore status on their" in state.problems[0].text
    assert discarding(state) <= allowed


@given(truths(), WITHHELD, ERRORS)
def test_withheld_responses_never_make_a_cluster_without_a_leader_look_healthy(
    truth, withheld, error
):
    state = truth.seen(withheld, error)
    assert state.problems or (state.quorum and len(state.members) == len(truth.ids))
    assert not state.quorum or truth.follows(truth.candidate)


@given(truths(), st.sampled_from([frozenset(), CALLS]), ERRORS)
def test_a_lost_quorum_gets_its_advice_even_without_a_login(truth, withheld, error):
    state = truth.seen(dict.fromkeys(truth.ids, withheld), error)
    is_lost = not truth.candidate and truth.down != set(truth.ids)
    assert ("--force-new-cluster" in discarding(state)) == is_lost == state.quorum_lost


@pytest.mark.parametrize("withheld", [set(), CALLS], ids=["with the list", "without a login"])
@pytest.mark.parametrize(
    ("asked", "error", "kind"),
    [("bc", TIMED_OUT, "quorum"), ("bc", REFUSED, "unknown"), ("b", TIMED_OUT, "unknown")],
)
def test_a_peer_that_etcd_lists_as_connected_is_down_only_if_it_was_asked_and_hangs(
    withheld, asked, error, kind
):
    truth = Truth("abc", electing=True)
    survivor = truth.answer("a", withheld | {"list"} if asked == "b" else withheld, "no leader")
    survivor.state.is_kvstore = False
    silent = [truth.answer(id_, ALL, error) for id_ in asked]
    assert kinds(PollResponses([survivor, *silent], []).combined(Comparison()))[0] == kind


@pytest.mark.parametrize("says_that_it_waits", [False, True])
def test_a_member_on_another_branch_is_replaced_only_if_it_says_that_it_waits(says_that_it_waits):
    truth = Truth("abc", cuts=frozenset({"ac", "bc"}))
    a, b = (truth.answer(id_, set(), TIMED_OUT) for id_ in "ab")
    c = truth.answer("c", CALLS if says_that_it_waits else ALL, TIMED_OUT)
    a.state.refused_peers, c.state.waiting = [("c", "branch")], [("c", "branch")] * c.state.answers
    state = PollResponses([a, b, c], []).combined(Comparison())
    assert (kinds(state), "--join-replace" in discarding(state)) == (["branch"], says_that_it_waits)


@pytest.mark.parametrize(
    ("down", "withheld", "removes"),
    [("c", set(), True), ("", set(), False), ("c", {"metrics"}, False)],
)
def test_an_unstarted_member_is_removed_only_if_the_others_say_that_it_is_not_connected(
    down, withheld, removes
):
    answers = [Truth("abc", down=frozenset(down)).answer(i, withheld, TIMED_OUT) for i in "ab"]
    for response in answers:
        response.members[2] = rpc_pb2.Member(ID=0xC)
    state = PollResponses(answers, []).combined(Comparison())
    assert (kinds(state), "member remove c" in discarding(state)) == (["unstarted"], removes)


def test_a_member_that_waits_beside_a_quorum_does_not_pass_for_a_healthy_cluster():
    response = Truth("abc", cuts=frozenset({"ac", "bc"})).answer("c", CALLS, TIMED_OUT)
    response.state.others_serve = True
    state = PollResponses([response], []).combined(Comparison())
    assert (kinds(state), discarding(state)) == (["unknown"], set())


@pytest.mark.parametrize(
    ("withheld", "what"), [({"list"}, "the member list"), ({"status", "metrics"}, "the alarms")]
)
def test_a_cluster_that_serves_is_not_healthy_while_a_response_is_missing(withheld, what):
    (problem,) = Truth("abc").seen(dict.fromkeys("abc", withheld)).problems
    assert problem.kind == "unknown" and f"{what} could not be checked" in problem.text


@pytest.mark.parametrize(("voters", "is_lost"), [("abc", True), ("abcd", False)])
def test_a_provisional_voter_counts_half_and_may_have_the_newest_data(voters, is_lost):
    truth = Truth(voters, down=frozenset("c"), electing=True, newest_first="bacd")
    answers = [truth.answer(id_, set(), TIMED_OUT) for id_ in voters]
    answers[0].state.waiting = [("b", "provisional")]
    state = PollResponses(answers, []).combined(Comparison("none", 7, [], []))
    assert state.quorum_lost == is_lost == ("b has the newest data" in discarding(state))
    assert any("b has only half a vote" in problem.text for problem in state.problems)
