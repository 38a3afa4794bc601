"""One process speaks for each member id."""

from itertools import product

from kvstore.server.identity.processes import DUPLICATE_S, HEAD_START_S, SILENT_S
from kvstore.server.identity.values import INTRODUCTION_TTL_S
from kvstore.server.peer.stats import MAX_REFUSED, REFUSED_S, Stats
from tests.server.identity.states import BOTH, STRANGER, Member


def test_a_process_that_only_dials_in_is_preferred_once_nobody_answers_at_the_listed_url():
    member = Member()
    processes = member.processes
    assert not processes.is_preferred(2, 21)
    assert processes.note_introduction(2, 21, listed=False)
    for _ in range(2):
        member.now += HEAD_START_S - 0.25
        assert not processes.note_introduction(2, 21, listed=False) and not processes.is_preferred(
            2, 21
        )
        member.now += 0.25
        assert processes.is_preferred(2, 21) and not processes.is_preferred(2, 23)
        assert not processes.note_introduction(
            2, 22, listed=True
        ) and not processes.note_introduction(2, 22, listed=False)
        assert processes.is_preferred(2, 22)


def test_a_connected_process_keeps_others_out_until_it_falls_silent():
    member = Member()
    processes = member.processes
    member.stats.connect(3, member.now)
    processes.accept(2, 20)
    assert processes.live_process(2) == processes.live_process(3) == 0
    member.stats.connect(2, member.now)
    for _ in range(2):
        member.now += SILENT_S - 0.25
        member.protocol.tick(member.view)
        assert processes.live_process(2) == 20
        member.now += 0.25
        assert processes.live_process(2) == 0
        member.stats.received[2] += 1
        assert processes.live_process(2) == 20
        member.protocol.tick(member.view)


def test_an_accepted_process_may_be_running_until_it_is_seen_to_have_ended():
    member = Member()
    processes = member.processes
    for process, is_successor in ((20, False), (20, False), (21, True)):
        assert processes.may_be_running(2) == 0
        assert processes.accept(2, process) == is_successor
        assert processes.may_be_running(2) == process
        member.stats.ended.add(2)


def test_only_a_stranger_that_has_gone_is_forgotten():
    for peer, connected, age_s in product((2, STRANGER), BOTH, (SILENT_S - 0.25, SILENT_S)):
        member = Member()
        member.connect(peer)
        member.stats.ended.add(peer)
        if not connected:
            member.stats.disconnect(peer)
        member.now += age_s
        member.protocol.tick(member.view)
        is_kept = peer != STRANGER or connected or age_s < SILENT_S
        assert (peer in member.stats.processes) == (peer in member.stats.ended) == is_kept


def test_a_duplicate_counts_only_if_one_peer_reports_it_for_long_and_without_a_break():
    events = list(product((0.25, DUPLICATE_S / 2, DUPLICATE_S), BOTH))
    for reports in product(events, repeat=4):
        member, since = Member(), None
        for pause_s, reported in reports:
            member.now += pause_s
            if since is None or pause_s >= DUPLICATE_S or not reported:
                since = member.now if reported else None
            counts = reported and member.now - since > DUPLICATE_S
            assert not member.processes.note_duplicate_report(3, False)
            assert member.processes.note_duplicate_report(2, reported) == counts
            assert member.processes.has_duplicate() == reported
        member.now += INTRODUCTION_TTL_S
        assert not member.processes.has_duplicate()


def test_refusals_are_reported_for_a_while_and_only_so_many():
    stats = Stats()
    for peer in range(MAX_REFUSED + 1):
        stats.refuse(peer, "history", 0.0)
    assert len(stats.refused(0.0)) == MAX_REFUSED and stats.refused(REFUSED_S) == []
