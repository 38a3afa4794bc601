"""Episodes send every RPC, and notice a server that refuses one which the rounds never send."""

import pytest

from jepsen.episodes import episode, faults, outcomes
from jepsen.episodes.episode import Episode
from jepsen.episodes.outcomes import Unanswered, Violation
from tests.jepsen.episodes.sessions import new_session
from tests.jepsen.refusing import UNAVAILABLE, UNEXPLAINED, Refusal
from tests.jepsen.rounds.senders import ALL_RPCS, ONLY_IN_EPISODES

pytestmark = pytest.mark.medium

MOST_EPISODES = 30
REFUSED = {"Maintenance/Downgrade", "Maintenance/MoveLeader", "Cluster/MemberPromote"}
"""Without a fault, episodes send only such requests of these RPCs as must be refused."""


@pytest.fixture(autouse=True)
def without_faults(monkeypatch):
    monkeypatch.setattr(episode, "fault_of", lambda *_: faults.NO_FAULT)


def run_episodes(session, until=lambda: False):
    for number in range(1, MOST_EPISODES):
        if not until():
            Episode(session, 1, number, has_users=True, has_json=True).run()


def test_a_few_episodes_get_a_right_answer_to_every_rpc(tmp_path):
    def untested():
        return {*ALL_RPCS} - session.tally.served.keys() - (session.tally.refused.keys() & REFUSED)

    with new_session(tmp_path) as session:
        run_episodes(session, until=lambda: not untested())
    assert untested() == set()


@pytest.mark.parametrize("rpc", ONLY_IN_EPISODES)
def test_an_error_that_the_state_does_not_explain_is_a_finding(rpc, tmp_path):
    refusal = Refusal(tmp_path / "refusal")
    with new_session(tmp_path, program=refusal.program) as session:
        refusal.begin(rpc, UNEXPLAINED)
        with pytest.raises(Violation) as raised:
            run_episodes(session)
    assert (raised.value.kind, raised.value.rpc) == (outcomes.WRONGLY_REFUSED, rpc)


@pytest.mark.parametrize("rpc", ONLY_IN_EPISODES)
def test_a_call_that_always_times_out_never_counts_as_tested(rpc, tmp_path):
    refusal = Refusal(tmp_path / "refusal")
    with new_session(tmp_path, program=refusal.program) as session:
        refusal.begin(rpc, UNAVAILABLE)
        with pytest.raises(Unanswered) as raised:
            run_episodes(session)
    assert (raised.value.rpc, session.tally.served[rpc]) == (rpc, 0)
