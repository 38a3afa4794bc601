"""An id goes to another directory only where no acknowledged write can be lost by it."""

from itertools import product

import pytest

from kvstore.server.formats import CLAIMS_LEVEL
from kvstore.server.identity.claims import in_force, next_start
from kvstore.server.identity.values import EARLIER_CLAIMS, SEEN_S
from kvstore.server.members.changes import decode_claim
from kvstore.server.members.claim import Claim
from raft import CONF_CHANGE, NORMAL, Role, SnapshotMeta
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
        assert member.claims.granted(member.view, 2) == 0
        assert member.claims.add(member.view, 2, COPY) == []

        voters = size - len(learners)
        shared = 2 * (voters // 2 + 1) - voters
        voters_may_change = kind == CONF_CHANGE or installing
        is_safe = shared > 1 and not voters_may_change and not {1, 2} & set(learners)
        assert member.claims.granted(member.view, 2) == (COPY.claim.token if is_safe else 0)
        assert not member.claims.has_lapsed(member.view, 2, COPY.claim)


def test_a_grant_lapses_once_the_voters_may_change():
    member = Member(4)
    member.claims.add(member.view, 2, COPY)
    member.raft.log.append([(TERM, CONF_CHANGE, b"")])
    assert member.claims.granted(member.view, 2) == 0
    assert member.claims.has_lapsed(member.view, 2, COPY.claim)
    assert not member.claims.has_lapsed(member.view, 2, claim(2))


def test_only_a_leader_proposes_a_claim_and_only_one_that_would_be_recorded():
    logs = ([], [claim_entry(2, COPY.claim)], [claim_entry(2, Claim(2, 999))])
    levels = (CLAIMS_LEVEL - 1, CLAIMS_LEVEL)
    for role, level, entries, started, new in product(Role, levels, logs, BOTH, BOTH):
        member = Member(entries=entries, started=started)
        member.raft.role, member.cluster.level = role, level
        claimant = directory(2, claim=COPY.claim, history=None if new else HISTORY)

        proposed = list(map(decode_claim, member.claims.add(member.view, 2, claimant)))

        member.cluster.record_claim(2, COPY.claim, new)
        would_be_recorded = member.view.recorded(2) == COPY.claim and not entries
        is_due = role is Role.LEADER and level == CLAIMS_LEVEL and would_be_recorded
        assert proposed == ([(2, COPY.claim, new)] if is_due else [])


@pytest.mark.parametrize("event", ["none", "silence", "holder connects", "recorded", "removed"])
def test_a_claim_waits_for_a_leader_only_while_it_is_wanted_and_the_id_is_unused(event):
    member = Member()
    member.claims.add(member.view, 2, COPY)
    member.now += SEEN_S + (0.25 if event == "silence" else 0)
    if event == "holder connects":
        member.connect(2)
    elif event == "recorded":
        member.cluster.record_claim(2, COPY.claim, False)
    elif event == "removed":
        member.cluster.remove(2)
    member.lead()
    assert len(member.protocol.tick(member.view)) == len(member.claims.pending) == (event == "none")


def test_a_member_that_needs_a_quorum_goes_by_the_claim_that_its_whole_log_would_record():
    claims = list(product((2, 3), (claim(2), claim(2, 2), Claim(2, 999)), BOTH))
    for first, second, started in product(claims, claims, BOTH):
        member = Member(entries=[claim_entry(*first), claim_entry(*second)], started=started)
        found, applied = {}, member.view.recorded(2)
        for member.raft.role in Role:
            found[member.raft.role] = in_force(member.view, 2)
        member.cluster.record_claim(*first)
        member.cluster.record_claim(*second)
        logged = dict.fromkeys((Role.CANDIDATE, Role.LEADER), member.view.recorded(2))
        assert found == dict.fromkeys(Role, applied) | logged


def test_an_id_that_is_not_listed_has_no_claim():
    member = Member(entries=[claim_entry(STRANGER, claim(STRANGER))])
    member.lead()
    assert in_force(member.view, STRANGER) is None


def test_a_start_takes_the_next_number_only_if_the_last_claim_may_be_recorded():
    for recorded, logged, elsewhere, had_moved, admitted in product(BOTH, repeat=5):
        last = directory(1, moved=had_moved, history=HISTORY if admitted else None, earlier=(5,))
        at = NEW_URLS if elsewhere else urls(1)
        in_list, in_log = (last.claim if each else Claim(0, 5) for each in (recorded, logged))

        now = next_start(last, in_list, [in_log], at, lambda: 77)

        original_may_record = elsewhere and admitted and not had_moved
        if recorded or logged or original_may_record:
            assert (now.claim, now.earlier) == ((2, 77), (last.claim.token, 5))
        else:
            assert (now.claim, now.earlier) == (last.claim, (5,))
        assert (now.urls, now.moved) == (at, elsewhere or (had_moved and not recorded))


def test_a_directory_remembers_only_its_latest_claims():
    last = directory(1, earlier=tuple(range(EARLIER_CLAIMS)))
    now = next_start(last, last.claim, [], last.urls, lambda: 77)
    assert now.earlier == (last.claim.token, *last.earlier[:-1])
