"""Members draw the right facts from their states and introductions, so the rules hold for them."""

from dataclasses import replace
from itertools import permutations, product

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.server.config.config import Config
from kvstore.server.identity.decisions import Action, Decision
from kvstore.server.identity.processes import DUPLICATE_S, HEAD_START_S
from kvstore.server.identity.values import (
    INTRODUCTION_TTL_S,
    NO_DATA,
    UNNAMED,
    ClusterIncarnation,
)
from kvstore.server.membership.incarnation import DirectoryIncarnation
from kvstore.server.membership.terms import Position
from raft import CONF_CHANGE
from tests.server.identity.states import (
    BOTH,
    CLUSTER_INCARNATION,
    NEW_URLS,
    SNAPSHOT_INDEX,
    STRANGER,
    TERM,
    Member,
    dir_incarnation,
    directory,
    incarnation_entry,
    introduction,
    moved,
    urls,
)

OTHER_ENTRY = Position(SNAPSHOT_INDEX, TERM + 1)
CLUSTER_INCARNATIONS = (
    None,
    CLUSTER_INCARNATION,
    ClusterIncarnation(2),
    ClusterIncarnation(3, seed="s"),
    ClusterIncarnation(4, inherited=True),
    UNNAMED,
)


def newcomer(voters=3, **fields):
    return Member(voters, started=False, cluster_incarnation=None, **fields)


@pytest.mark.parametrize("cluster_incarnation", CLUSTER_INCARNATIONS[1:])
def test_no_report_of_a_peer_without_a_quorum_stops_a_member_that_serves(cluster_incarnation):
    reports = (
        {"recorded": dir_incarnation(1, 2)},
        {"started": True},
        {"removed": True},
        {"connected": 11},
    )
    for voters, has_data, other, report in product((1, 3), BOTH, CLUSTER_INCARNATIONS, reports):
        member = Member(voters, cluster_incarnation=cluster_incarnation)
        member.has_data = has_data
        member.lead()
        for has_quorum in (False, None, False, None):
            theirs = introduction(
                2, directory(2, cluster_incarnation=other), has_quorum=has_quorum, **report
            )
            assert member.meet(2, theirs).decision.action is not Action.STOP, theirs
            member.now += DUPLICATE_S / 2


@pytest.mark.parametrize("has_served", BOTH)
def test_a_leftover_member_does_not_stop_a_new_cluster_at_an_election_or_a_restart(has_served):
    member = Member(dir_incarnation=dir_incarnation(1, 2), started=has_served)
    member.has_data = False
    outcome = member.meet(
        2, introduction(2, directory(2, cluster_incarnation=ClusterIncarnation(99)), started=True)
    )
    assert outcome.decision.action is (Action.REFUSE if has_served else Action.STOP)


def test_another_cluster_incarnation_stops_only_a_directory_that_has_never_had_data():
    theirs = introduction(
        2, directory(2, cluster_incarnation=ClusterIncarnation(99)), started=True, has_quorum=True
    )
    for cluster_incarnation, seed, has_data in product(
        CLUSTER_INCARNATIONS, (None, NO_DATA, "s"), BOTH
    ):
        member = Member(cluster_incarnation=cluster_incarnation, seed=seed)
        member.has_data = has_data
        member.lead()
        began_empty = cluster_incarnation in (CLUSTER_INCARNATION, ClusterIncarnation(2))
        is_empty = seed != "s" if cluster_incarnation is None else began_empty and not has_data
        action = member.meet(2, theirs).decision.action
        assert action is (Action.STOP if is_empty else Action.REFUSE)


def test_a_superseded_directory_stops_unless_it_serves_with_others():
    theirs = introduction(2, recorded=dir_incarnation(1, 3), has_quorum=True)
    for voters, leader, number, cluster_incarnation in product(
        (1, 3), (0, 1), (1, 2), CLUSTER_INCARNATIONS[3:5]
    ):
        member = Member(
            voters,
            dir_incarnation=dir_incarnation(1, number),
            cluster_incarnation=cluster_incarnation,
        )
        theirs = replace(theirs, identity=directory(2, cluster_incarnation=cluster_incarnation))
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
    for own, reporter, recorded in product(
        (directory(1), moved(1)), CLUSTER_INCARNATIONS[:3], BOTH
    ):
        member = Member()
        member.own = own
        member.meet(2, introduction(2, directory(2, cluster_incarnation=reporter), connected=11))
        theirs = introduction(3, recorded=own.dir_incarnation if recorded else None)
        waits = own.moved and reporter == CLUSTER_INCARNATION and not recorded
        expected = Decision.WAIT_BESIDE_ORIGINAL if waits else Decision.ACCEPT
        assert member.meet(3, theirs).decision is expected


@pytest.mark.parametrize(
    "fields",
    [
        {"dir_incarnation": DirectoryIncarnation(1, 999)},
        {"dir_incarnation": dir_incarnation(2, 2), "cluster_incarnation": None},
    ],
)
def test_an_old_or_empty_directory_of_a_started_member_is_refused_and_applies_for_nothing(fields):
    member = Member()
    outcome = member.meet(2, introduction(2, directory(2, **fields)))
    assert outcome.decision is Decision.REFUSE_OTHER_DIRECTORY and not member.admissions.pending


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
def test_another_fork_ends_only_the_connections_of_its_own_process(process):
    member = Member()
    member.connect(2)
    outcome = member.meet(2, introduction(2, process=process, committed=OTHER_ENTRY))
    assert (outcome.decision, outcome.hang_up) == (Decision.REFUSE_FORKED, process == 20)


@pytest.mark.parametrize("applicant", [moved(2), directory(2, cluster_incarnation=None)])
def test_a_directory_that_only_dials_in_is_proposed_after_the_listed_url_has_had_its_time(
    applicant,
):
    member = Member(started=False)
    member.lead()
    for proposals in (0, 1):
        outcome = member.meet(2, introduction(2, applicant), listed=False)
        assert (outcome.decision.action, len(outcome.proposals)) == (Action.WAIT, proposals)
        member.now += HEAD_START_S


@pytest.mark.parametrize("is_refused", BOTH)
def test_a_refused_directory_does_not_count_towards_a_moved_majority(is_refused):
    member = Member()
    first = introduction(2, moved(2), committed=Position(SNAPSHOT_INDEX, TERM + is_refused))
    for _ in range(2):
        member.meet(2, first, listed=False)
        outcome = member.meet(3, introduction(3, moved(3)), listed=False)
        member.now += HEAD_START_S
    assert outcome.decision is (Decision.WAIT_PEER_HAS_MOVED if is_refused else Decision.ACCEPT)


def test_a_leader_drops_a_directory_as_soon_as_its_log_has_the_incarnation_of_another():
    member = Member(entries=[incarnation_entry(2, dir_incarnation(2, 2))])
    for peer in (2, 3):
        assert member.meet(peer, introduction(peer)).decision is Decision.ACCEPT
    member.lead()
    assert list(member.protocol.revoke(member.view)) == [2]
    assert member.meet(2, introduction(2)).decision is Decision.WAIT_ID_IS_REASSIGNED
    assert list(member.protocol.accepted) == [3]


def test_a_copy_is_dropped_when_its_grant_lapses_before_its_incarnation_is_recorded():
    for lapses, recorded in product(BOTH, BOTH):
        member = Member(4)
        member.admissions.add(member.view, 2, moved(2))
        member.meet(2, introduction(2, moved(2)), listed=False)
        member.raft.log.append([(TERM, CONF_CHANGE, b"")])
        member.applied_index += not lapses
        if recorded:
            member.cluster.record_dir_incarnation(2, dir_incarnation(2, 2), False)
        dropped = [2] if lapses and not recorded else []
        assert list(member.protocol.revoke(member.view)) == dropped
        assert (2 in member.protocol.accepted) == (not dropped)


def test_an_upgraded_member_drops_other_cluster_incarnations_once_it_knows_the_id_of_its_own():
    member = Member(cluster_incarnation=UNNAMED)
    for peer in (2, 3):
        member.meet(
            peer, introduction(peer, directory(peer, cluster_incarnation=replace(UNNAMED, id=peer)))
        )
    member.own = directory(1, cluster_incarnation=replace(UNNAMED, id=2))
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


def test_a_member_reports_on_the_id_of_a_peer_unless_its_fork_was_left_behind():
    for left_behind, started, removed in product(BOTH, repeat=3):
        member = Member(started=started)
        member.connect(2)
        member.meet(3, introduction(3, committed=OTHER_ENTRY, has_quorum=left_behind))
        member.waiting.tick(member.view, cluster_exists=False)
        sent = member.introduce(2, removed)
        report = (dir_incarnation(2) if started else None), started, removed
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
    assert (member.introduce(2).requested_entry, member.introduce(3).requested_entry) == (
        entry,
        Position(0, 0),
    )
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
def test_founders_accept_only_peers_with_their_cluster_incarnation_and_their_data(data, seeds):
    members = {i: newcomer(len(seeds), own_id=i, seed=seed) for i, seed in enumerate(seeds, 1)}
    pairs = list(permutations(members, 2))
    for one, other in data.draw(st.lists(st.sampled_from(pairs))) + pairs * 4:
        theirs = members[other].introduce(one)
        outcome = members[one].meet(other, theirs)
        assert outcome.decision.action is not Action.STOP
        if outcome.decision is Decision.ACCEPT:
            assert (outcome.own.cluster_incarnation, outcome.own.seed) == (
                theirs.identity.cluster_incarnation,
                seeds[other - 1],
            )
    drawn = [each.founding.drawn for each in members.values() if each.founding.drawn]
    must_found = seeds.count("s") > len(seeds) // 2 or "s" not in seeds
    assert must_found <= len(drawn) <= 1


def test_a_founder_that_draws_its_cluster_while_it_meets_another_cluster_refuses_that():
    member = newcomer(seed="s")
    member.founding.postpone(member.now - INTRODUCTION_TTL_S + 1)
    member.meet(
        2,
        introduction(
            2,
            directory(2, cluster_incarnation=None, seed="s", pledge=(1, dir_incarnation(1).nonce)),
        ),
    )
    member.now += 1
    earlier_restore = directory(3, cluster_incarnation=ClusterIncarnation(3, seed="s"))
    outcome = member.meet(3, introduction(3, earlier_restore, started=True))
    assert (
        outcome.own.cluster_incarnation
        and outcome.decision is Decision.REFUSE_OTHER_CLUSTER_INCARNATION
    )


def test_a_new_directory_enters_a_cluster_only_if_that_names_it():
    naming, naming_another = (
        ClusterIncarnation(5, founders=((1, nonce),)) for nonce in (dir_incarnation(1).nonce, 999)
    )
    for cluster_incarnation, recorded, removed in product(
        (naming, naming_another, UNNAMED), BOTH, BOTH
    ):
        report = {"recorded": dir_incarnation(1), "started": True} if recorded else {}
        theirs = introduction(
            2, directory(2, cluster_incarnation=cluster_incarnation), removed=removed, **report
        )
        outcome = newcomer().meet(2, theirs)
        enters = (recorded or cluster_incarnation == naming) and not removed
        assert outcome.own.cluster_incarnation == (cluster_incarnation if enters else None)
        assert (outcome.decision is Decision.ACCEPT) == enters


@pytest.mark.parametrize("voters", [2, 4, 6])
def test_a_second_directory_needs_the_grants_of_half_the_voters(voters):
    member, nonce = (
        newcomer(voters, dir_incarnation=dir_incarnation(1, 2)),
        dir_incarnation(1, 2).nonce,
    )
    member.meet(STRANGER, introduction(STRANGER, granted=nonce, voters=voters))
    member.meet(voters, introduction(voters, granted=nonce, voters=voters + 2))
    for peer in range(2, 2 + voters // 2):
        voter = Member(voters, own_id=peer, started=False)
        assert member.meet(peer, voter.introduce(1)).own.cluster_incarnation is None
        voter.meet(1, member.introduce(peer))
        member.meet(peer, voter.introduce(1))
    assert (member.own.cluster_incarnation, member.own.provisional) == (CLUSTER_INCARNATION, True)


def test_a_peer_that_admits_a_directory_is_still_refused_if_its_own_id_is_taken():
    stale = introduction(
        2, directory(2, dir_incarnation=DirectoryIncarnation(1, 999)), recorded=dir_incarnation(1)
    )
    assert (
        Member(cluster_incarnation=None).meet(2, stale).decision is Decision.REFUSE_OTHER_DIRECTORY
    )


def test_a_repeated_join_takes_the_next_number_and_waits_for_that_to_be_recorded():
    outcome = newcomer(seed=None).meet(2, introduction(2, recorded=DirectoryIncarnation(4, 999)))
    assert (outcome.own.dir_incarnation, outcome.own.cluster_incarnation) == (
        (5, dir_incarnation(1).nonce),
        None,
    )
    assert outcome.decision is Decision.WAIT_FOR_ADMISSION


def test_a_directory_that_must_stop_founds_nothing():
    assert newcomer(1).meet(2, introduction(2, started=True)).own.cluster_incarnation is None


def test_founders_wait_beside_data_that_they_may_need_unless_they_were_restored_to_replace_it():
    for seed, other_seed, is_admitted in product((NO_DATA, "s"), (NO_DATA, "s"), BOTH):
        member = newcomer(seed=seed)
        cluster_incarnation = ClusterIncarnation(5, seed=other_seed) if is_admitted else None
        member.meet(
            2,
            introduction(2, directory(2, cluster_incarnation=cluster_incarnation, seed=other_seed)),
        )
        may_enter, lacks_data = is_admitted and seed == other_seed, (seed, other_seed) == ("", "s")
        assert member.founding.is_postponed(member.now) == (may_enter or lacks_data)


def test_a_founding_counts_founders_at_their_listed_urls():
    member = newcomer()
    pledged = introduction(
        2, directory(2, cluster_incarnation=None, pledge=(1, dir_incarnation(1).nonce))
    )
    assert member.meet(2, pledged, listed=False).own.cluster_incarnation is None
    assert member.meet(2, pledged).own.cluster_incarnation is not None
    assert member.founding.step(member.own, member.now) is member.own
