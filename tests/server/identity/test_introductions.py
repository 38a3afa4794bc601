"""Members draw the right facts from their states and introductions, so the rules hold for them."""

from dataclasses import replace
from itertools import permutations, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.config.config import Config
from kvstore.server.formats import CLAIMS_LEVEL, TAGS_LEVEL
from kvstore.server.identity.decisions import Action, Decision
from kvstore.server.identity.processes import DUPLICATE_S, HEAD_START_S
from kvstore.server.identity.values import NO_DATA, SEEN_S, UNNAMED, WITHOUT_IDENTITY, History
from kvstore.server.members.claim import Claim
from kvstore.server.members.terms import Position
from raft import CONF_CHANGE
from tests.server.identity.states import (
    BOTH,
    HISTORY,
    NEW_URLS,
    SNAPSHOT_INDEX,
    STRANGER,
    TERM,
    Member,
    claim,
    claim_entry,
    directory,
    introduction,
    moved,
    urls,
)

OTHER_ENTRY = Position(SNAPSHOT_INDEX, TERM + 1)
HISTORIES = (None, HISTORY, History(2), History(3, seed="s"), History(4, inherited=True), UNNAMED)


def newcomer(voters=3, **fields):
    return Member(voters, started=False, history=None, **fields)


@pytest.mark.parametrize("history", HISTORIES[1:])
def test_no_report_of_a_peer_without_a_quorum_stops_a_member_that_serves(history):
    reports = ({"recorded": claim(1, 2)}, {"started": True}, {"removed": True}, {"connected": 11})
    for voters, has_data, other, report in product((1, 3), BOTH, HISTORIES, reports):
        # A member that is upgraded from 0.4.0 serves before it has a claim.
        member = Member(voters, history=history, started=not history.inherited)
        member.has_data = has_data
        member.lead()
        for has_quorum in (False, None, False, None):
            theirs = introduction(2, directory(2, history=other), has_quorum=has_quorum, **report)
            assert member.meet(2, theirs).decision.action is not Action.STOP, theirs
            member.now += DUPLICATE_S / 2


@pytest.mark.parametrize("has_served", BOTH)
def test_a_leftover_member_does_not_stop_a_new_cluster_at_an_election_or_a_restart(has_served):
    member = Member(claim=claim(1, 2), started=has_served)
    member.has_data = False
    outcome = member.meet(2, introduction(2, directory(2, history=History(99)), started=True))
    assert outcome.decision.action is (Action.REFUSE if has_served else Action.STOP)


def test_another_history_stops_only_a_directory_that_has_never_had_data():
    theirs = introduction(2, directory(2, history=History(99)), started=True, has_quorum=True)
    for history, seed, has_data in product(HISTORIES, (None, NO_DATA, "s"), BOTH):
        member = Member(history=history, seed=seed)
        member.has_data = has_data
        member.lead()
        began_empty = history in (HISTORY, History(2))
        is_empty = seed != "s" if history is None else began_empty and not has_data
        action = member.meet(2, theirs).decision.action
        assert action is (Action.STOP if is_empty else Action.REFUSE)


def test_a_superseded_directory_stops_unless_it_serves_with_others():
    theirs = introduction(2, recorded=claim(1, 3), has_quorum=True)
    for voters, leader, number, history in product((1, 3), (0, 1), (1, 2), HISTORIES[3:5]):
        member = Member(voters, claim=claim(1, number), history=history)
        theirs = replace(theirs, identity=directory(2, history=history))
        member.raft.leader = leader
        is_spared = leader and number == 1 and voters > 1
        expected = Decision.ACCEPT if is_spared else Decision.STOP_SUPERSEDED
        assert member.meet(2, theirs).decision is expected


def test_a_duplicate_stops_only_after_a_member_has_reported_it_throughout_its_wait():
    for peer, connected, first_leader in product((2, STRANGER), (0, 10, 11), (0, 3)):
        member = Member()
        for member.raft.leader in (first_leader, 0, 0):
            decision = member.meet(peer, introduction(peer, connected=connected)).decision
            member.now += DUPLICATE_S * 0.75
        stops = (peer, connected, first_leader) == (2, 11, 0)
        assert decision is (Decision.STOP_DUPLICATE if stops else Decision.ACCEPT)


def test_a_moved_directory_beside_its_original_accepts_only_peers_that_have_recorded_it():
    for own, reporter, recorded in product((directory(1), moved(1)), HISTORIES[:3], BOTH):
        member = Member()
        member.own = own
        member.meet(2, introduction(2, directory(2, history=reporter), connected=11))
        theirs = introduction(3, recorded=own.claim if recorded else None)
        waits = own.moved and reporter == HISTORY and not recorded
        expected = Decision.WAIT_BESIDE_ORIGINAL if waits else Decision.ACCEPT
        assert member.meet(3, theirs).decision is expected


@pytest.mark.parametrize(
    "fields", [{"claim": Claim(1, 999)}, {"claim": claim(2, 2), "history": None}]
)
def test_an_old_or_empty_directory_of_a_started_member_is_refused_and_claims_nothing(fields):
    member = Member()
    outcome = member.meet(2, introduction(2, directory(2, **fields)))
    assert outcome.decision is Decision.REFUSE_OTHER_DIRECTORY and not member.claims.pending


def test_a_second_process_replaces_the_first_only_after_that_has_gone():
    member = Member()
    member.connect(2)
    found = [member.meet(2, introduction(2, process=process)) for process in (21, 20)]
    member.stats.disconnect(2)
    found.append(member.meet(2, introduction(2, process=21)))
    expected = [
        (Decision.REFUSE_DUPLICATE, False),
        (Decision.ACCEPT, False),
        (Decision.ACCEPT, True),
    ]
    assert [(each.decision, each.hang_up) for each in found] == expected


@pytest.mark.parametrize("process", [20, 21])
def test_another_branch_ends_only_the_connections_of_its_own_process(process):
    member = Member()
    member.connect(2)
    outcome = member.meet(2, introduction(2, process=process, committed=OTHER_ENTRY))
    assert (outcome.decision, outcome.hang_up) == (Decision.REFUSE_OTHER_BRANCH, process == 20)


@pytest.mark.parametrize("claimant", [moved(2), directory(2, history=None)])
def test_a_directory_that_only_dials_in_is_proposed_after_the_listed_url_has_had_its_time(claimant):
    member = Member(started=False)
    member.lead()
    for proposals in (0, 1):
        outcome = member.meet(2, introduction(2, claimant), listed=False)
        assert (outcome.decision.action, len(outcome.proposals)) == (Action.WAIT, proposals)
        member.now += HEAD_START_S


@pytest.mark.parametrize("is_refused", BOTH)
def test_a_refused_directory_does_not_count_towards_a_moved_majority(is_refused):
    member = Member()
    first = introduction(2, moved(2), committed=OTHER_ENTRY if is_refused else None)
    for _ in range(2):
        member.meet(2, first, listed=False)
        outcome = member.meet(3, introduction(3, moved(3)), listed=False)
        member.now += HEAD_START_S
    assert outcome.decision is (Decision.WAIT_PEER_HAS_MOVED if is_refused else Decision.ACCEPT)


def test_a_leader_drops_a_directory_as_soon_as_its_log_has_the_claim_of_another():
    member = Member(entries=[claim_entry(2, claim(2, 2))])
    for peer in (2, 3):
        assert member.meet(peer, introduction(peer)).decision is Decision.ACCEPT
    member.lead()
    assert list(member.protocol.revoke(member.view)) == [2]
    assert member.meet(2, introduction(2)).decision is Decision.WAIT_ID_IS_CLAIMED
    assert list(member.protocol.accepted) == [3]


def test_a_copy_is_dropped_when_its_grant_lapses_before_its_claim_is_recorded():
    for lapses, recorded in product(BOTH, BOTH):
        member = Member(4)
        member.claims.add(member.view, 2, moved(2))
        member.meet(2, introduction(2, moved(2)), listed=False)
        member.raft.log.append([(TERM, CONF_CHANGE, b"")])
        member.applied_index += not lapses
        if recorded:
            member.cluster.record_claim(2, claim(2, 2), False)
        dropped = [2] if lapses and not recorded else []
        assert list(member.protocol.revoke(member.view)) == dropped
        assert (2 in member.protocol.accepted) == (not dropped)


def test_an_upgraded_member_drops_other_histories_once_it_knows_the_id_of_its_own():
    member = Member(history=UNNAMED)
    for peer in (2, 3):
        member.meet(peer, introduction(peer, directory(peer, history=replace(UNNAMED, id=peer))))
    member.own = directory(1, history=replace(UNNAMED, id=2))
    assert list(member.protocol.revoke(member.view)) == [3]


# The contents of an introduction.


@pytest.mark.parametrize("voters", range(2, 6))
def test_a_member_has_a_quorum_without_a_peer_only_if_it_needs_neither_its_vote_nor_its_lead(
    voters,
):
    for leader, last_connected in product((0, 1, 2), range(2, voters + 1)):
        member = Member(voters)
        member.raft.leader = leader
        for peer in (*range(2, last_connected + 1), STRANGER):
            member.connect(peer)
        assert member.introduce(2).has_quorum == (leader == 1 and last_connected - 1 > voters // 2)


def test_a_member_reports_on_the_id_of_a_peer_unless_its_branch_was_left_behind():
    for left_behind, started, removed in product(BOTH, repeat=3):
        member = Member(started=started)
        member.connect(2)
        member.meet(3, introduction(3, committed=OTHER_ENTRY, has_quorum=left_behind))
        member.waiting.tick(member.view, cluster_exists=False)
        sent = member.introduce(2, removed)
        report = (claim(2) if started else None), started, removed
        nothing = None, False, False
        assert (sent.recorded, sent.started, sent.removed) == (nothing if left_behind else report)
        assert (sent.identity, sent.process, sent.connected) == (member.own, 10, 20)


def test_a_moved_member_says_so_until_it_is_listed_and_exchanges_the_urls_of_members():
    member = Member()
    member.own = moved(1)
    for peer in (3, STRANGER):
        member.meet(peer, introduction(peer, elsewhere=((2, "http://told:1"),)))
    member.protocol.tick(member.view)
    assert member.introduce(2).elsewhere == ((3, *urls(3)),)
    assert member.moves.other_urls(member.view, Config())[2] == ["http://told:1"]
    assert member.introduce(2).identity.moved
    member.cluster.update(1, NEW_URLS)
    assert not member.introduce(2).identity.moved


def test_a_meeting_is_remembered_under_the_id_of_its_peer():
    member, entry = Member(), Position(SNAPSHOT_INDEX, TERM)
    member.meet(2, introduction(2, committed=entry))
    member.meet(3, introduction(3, moved(3)), listed=False)
    assert (member.introduce(2).answer, member.introduce(3).answer) == (entry, None)
    assert (member.stats.processes, member.waiting.members(1)) == ({2: 20}, {3: "moved"})


def test_a_member_whose_move_is_recorded_behaves_like_one_that_has_not_moved():
    member = Member(urls=NEW_URLS, moved=True)
    for _ in range(3):
        assert member.meet(2, introduction(2, connected=11)).decision is Decision.ACCEPT
        outcome = member.meet(3, introduction(3, moved(3)), listed=False)
        member.waiting.tick(member.view, cluster_exists=False)
        assert (outcome.decision, member.waiting.reason) == (Decision.WAIT_PEER_HAS_MOVED, None)
        member.now += HEAD_START_S


# Admission.


@given(st.data(), st.lists(st.sampled_from([NO_DATA, "s"]), min_size=2, max_size=5))
def test_founders_accept_only_peers_with_their_history_and_their_data(data, seeds):
    members = {i: newcomer(len(seeds), own_id=i, seed=seed) for i, seed in enumerate(seeds, 1)}
    pairs = list(permutations(members, 2))
    for one, other in data.draw(st.lists(st.sampled_from(pairs))) + pairs * 4:
        theirs = members[other].introduce(one)
        outcome = members[one].meet(other, theirs)
        assert outcome.decision.action is not Action.STOP
        if outcome.decision is Decision.ACCEPT:
            assert (outcome.own.history, outcome.own.seed) == (
                theirs.identity.history,
                seeds[other - 1],
            )
    drawn = [each.founding.drawn for each in members.values() if each.founding.drawn]
    must_found = seeds.count("s") > len(seeds) // 2 or "s" not in seeds
    assert must_found <= len(drawn) <= 1


def test_a_founder_that_draws_its_history_while_it_meets_another_history_refuses_that():
    member = newcomer(seed="s")
    member.founding.put_off(member.now - SEEN_S + 1)
    member.meet(
        2, introduction(2, directory(2, history=None, seed="s", pledge=(1, claim(1).token)))
    )
    member.now += 1
    earlier_restore = directory(3, history=History(3, seed="s"))
    outcome = member.meet(3, introduction(3, earlier_restore, started=True))
    assert outcome.own.history and outcome.decision is Decision.REFUSE_OTHER_HISTORY


def test_a_new_directory_enters_a_history_only_if_that_names_it_or_has_no_claims():
    naming, naming_another = (History(5, founders=((1, token),)) for token in (claim(1).token, 999))
    for history, recorded, removed in product((naming, naming_another, UNNAMED), BOTH, BOTH):
        report = {"recorded": claim(1), "started": True} if recorded else {}
        theirs = introduction(2, directory(2, history=history), removed=removed, **report)
        outcome = newcomer().meet(2, theirs)
        enters = (recorded or history != naming_another) and not removed
        assert outcome.own.history == (history if enters else None)
        assert (outcome.decision is Decision.ACCEPT) == enters


@pytest.mark.parametrize("voters", [2, 4, 6])
def test_a_second_directory_needs_the_grants_of_half_the_voters(voters):
    member, token = newcomer(voters, claim=claim(1, 2)), claim(1, 2).token
    member.meet(STRANGER, introduction(STRANGER, granted=token, voters=voters))
    member.meet(voters, introduction(voters, granted=token, voters=voters + 2))
    for peer in range(2, 2 + voters // 2):
        voter = Member(voters, own_id=peer, started=False)
        assert member.meet(peer, voter.introduce(1)).own.history is None
        voter.meet(1, member.introduce(peer))
        member.meet(peer, voter.introduce(1))
    assert (member.own.history, member.own.provisional) == (HISTORY, True)


def test_a_peer_that_admits_a_directory_is_still_refused_if_its_own_id_is_taken():
    stale = introduction(2, directory(2, claim=Claim(1, 999)), recorded=claim(1))
    assert Member(history=None).meet(2, stale).decision is Decision.REFUSE_OTHER_DIRECTORY


def test_a_repeated_join_claims_the_next_number_and_waits_for_that_to_be_recorded():
    outcome = newcomer(seed=None).meet(2, introduction(2, recorded=Claim(4, 999)))
    assert (outcome.own.claim, outcome.own.history) == ((5, claim(1).token), None)
    assert outcome.decision is Decision.WAIT_FOR_ADMISSION


def test_a_directory_that_must_stop_founds_nothing():
    assert newcomer(1).meet(2, introduction(2, started=True)).own.history is None


def test_founders_wait_beside_data_that_they_may_need_unless_they_were_restored_to_replace_it():
    for seed, other_seed, has_history in product((NO_DATA, "s"), (NO_DATA, "s"), BOTH):
        member = newcomer(seed=seed)
        history = History(5, seed=other_seed) if has_history else None
        member.meet(2, introduction(2, directory(2, history=history, seed=other_seed)))
        may_enter, lacks_data = has_history and seed == other_seed, (seed, other_seed) == ("", "s")
        assert member.founding.is_put_off(member.now) == (may_enter or lacks_data)


@pytest.mark.parametrize("older", [None, 3, STRANGER])
def test_a_founding_counts_founders_at_their_listed_urls_and_has_the_level_of_the_oldest(older):
    member = newcomer()
    if older:
        member.meet(older, introduction(older, directory(older, history=None), has_quorum=None))
    pledged = introduction(2, directory(2, history=None, pledge=(1, claim(1).token)))
    assert member.meet(2, pledged, listed=False).own.history is None
    history = member.meet(2, pledged).own.history
    assert history.level == (CLAIMS_LEVEL if older == 3 else TAGS_LEVEL)
    assert member.founding.step(member.own, member.now) is member.own


def test_a_release_without_identities_works_only_with_a_history_that_such_a_release_began():
    for history, seed, started in product(HISTORIES, (None, NO_DATA, "s"), BOTH):
        member = Member(history=history, seed=seed)
        member.has_data = started
        theirs = replace(WITHOUT_IDENTITY, started=started)
        expected = Action.ACCEPT if history == UNNAMED else Action.REFUSE
        if history is None and seed != "s":
            expected = Action.STOP if started else Action.WAIT
        assert member.protocol.meet_earlier_release(member.view, theirs).action is expected
        assert member.founding.is_put_off(member.now) == (expected is Action.WAIT)
