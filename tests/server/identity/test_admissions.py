"""An id goes to another directory only where no acknowledged write can be lost by it."""

from itertools import product

import pytest

from kvstore.server.identity.admissions import effective_incarnation, next_start
from kvstore.server.identity.values import INTRODUCTION_TTL_S, MAX_EARLIER_NONCES
from kvstore.server.membership.changes import decode_dir_incarnation
from kvstore.server.membership.incarnation import DirectoryIncarnation
from raft import CONF_CHANGE, NORMAL, Role, SnapshotMeta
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
    moved,
    urls,
)

COPY = moved(2)


@pytest.mark.parametrize("size", range(2, 7))
def test_an_id_is_granted_only_while_any_two_quorums_share_another_voter(size):
    for learners, kind, installing in product(
        ((), (1,), (2,), (size,)), (NORMAL, CONF_CHANGE), BOTH
    ):
        member = Member(size, learners=learners, entries=[(TERM, NORMAL, b""), (TERM, kind, b"")])
        if installing:
            member.raft.log.restore(SnapshotMeta(SNAPSHOT_INDEX + 5, TERM, member.raft.conf_state))
        assert member.admissions.granted(member.view, 2) == 0
        assert member.admissions.add(member.view, 2, COPY) == []

        voters = size - len(learners)
        shared = 2 * (voters // 2 + 1) - voters
        voters_may_change = kind == CONF_CHANGE or installing
        is_safe = shared > 1 and not voters_may_change and not {1, 2} & set(learners)
        assert member.admissions.granted(member.view, 2) == (
            COPY.dir_incarnation.nonce if is_safe else 0
        )
        assert not member.admissions.has_lapsed(member.view, 2, COPY.dir_incarnation)


def test_a_grant_lapses_once_the_voters_may_change():
    member = Member(4)
    member.admissions.add(member.view, 2, COPY)
    member.raft.log.append([(TERM, CONF_CHANGE, b"")])
    assert member.admissions.granted(member.view, 2) == 0
    assert member.admissions.has_lapsed(member.view, 2, COPY.dir_incarnation)
    assert not member.admissions.has_lapsed(member.view, 2, dir_incarnation(2))


def test_only_a_leader_proposes_an_incarnation_and_only_one_that_would_be_recorded():
    logs = (
        [],
        [incarnation_entry(2, COPY.dir_incarnation)],
        [incarnation_entry(2, DirectoryIncarnation(2, 999))],
    )
    for role, entries, started, new in product(Role, logs, BOTH, BOTH):
        member = Member(entries=entries, started=started)
        member.raft.role = role
        applicant = directory(
            2,
            dir_incarnation=COPY.dir_incarnation,
            cluster_incarnation=None if new else CLUSTER_INCARNATION,
        )

        proposed = list(
            map(decode_dir_incarnation, member.admissions.add(member.view, 2, applicant))
        )

        member.cluster.record_dir_incarnation(2, COPY.dir_incarnation, new)
        would_be_recorded = member.view.recorded(2) == COPY.dir_incarnation and not entries
        is_due = role is Role.LEADER and would_be_recorded
        assert proposed == ([(2, COPY.dir_incarnation, new)] if is_due else [])


@pytest.mark.parametrize("event", ["none", "silence", "holder connects", "recorded", "removed"])
def test_an_incarnation_waits_for_a_leader_only_while_it_is_wanted_and_the_id_is_unused(event):
    member = Member()
    member.admissions.add(member.view, 2, COPY)
    member.now += INTRODUCTION_TTL_S + (0.25 if event == "silence" else 0)
    if event == "holder connects":
        member.connect(2)
    elif event == "recorded":
        member.cluster.record_dir_incarnation(2, COPY.dir_incarnation, False)
    elif event == "removed":
        member.cluster.remove(2)
    member.lead()
    assert (
        len(member.protocol.tick(member.view))
        == len(member.admissions.pending)
        == (event == "none")
    )


def test_a_member_that_needs_a_quorum_goes_by_the_incarnation_that_its_whole_log_would_record():
    admissions = list(
        product(
            (2, 3), (dir_incarnation(2), dir_incarnation(2, 2), DirectoryIncarnation(2, 999)), BOTH
        )
    )
    for first, second, started in product(admissions, admissions, BOTH):
        member = Member(
            entries=[incarnation_entry(*first), incarnation_entry(*second)], started=started
        )
        found, applied = {}, member.view.recorded(2)
        for member.raft.role in Role:
            found[member.raft.role] = effective_incarnation(member.view, 2)
        member.cluster.record_dir_incarnation(*first)
        member.cluster.record_dir_incarnation(*second)
        logged = dict.fromkeys((Role.CANDIDATE, Role.LEADER), member.view.recorded(2))
        assert found == dict.fromkeys(Role, applied) | logged


def test_an_id_that_is_not_listed_has_no_incarnation():
    member = Member(entries=[incarnation_entry(STRANGER, dir_incarnation(STRANGER))])
    member.lead()
    assert effective_incarnation(member.view, STRANGER) is None


def test_a_start_takes_the_next_number_only_if_the_last_incarnation_may_be_recorded():
    for recorded, logged, elsewhere, had_moved, admitted in product(BOTH, repeat=5):
        last = directory(
            1,
            moved=had_moved,
            cluster_incarnation=CLUSTER_INCARNATION if admitted else None,
            earlier=(5,),
        )
        at = NEW_URLS if elsewhere else urls(1)
        in_list, in_log = (
            last.dir_incarnation if each else DirectoryIncarnation(0, 5)
            for each in (recorded, logged)
        )

        now = next_start(last, in_list, [in_log], at, lambda: 77)

        original_may_record = elsewhere and admitted and not had_moved
        if recorded or logged or original_may_record:
            assert (now.dir_incarnation, now.earlier) == ((2, 77), (last.dir_incarnation.nonce, 5))
        else:
            assert (now.dir_incarnation, now.earlier) == (last.dir_incarnation, (5,))
        assert (now.urls, now.moved) == (at, elsewhere or (had_moved and not recorded))


def test_a_directory_remembers_only_its_latest_incarnations():
    last = directory(1, earlier=tuple(range(MAX_EARLIER_NONCES)))
    now = next_start(last, last.dir_incarnation, [], last.urls, lambda: 77)
    assert now.earlier == (last.dir_incarnation.nonce, *last.earlier[:-1])
