"""Long requests wait for memory through their windows, and end only for good reasons."""

import math

import pytest

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED
from kvstore.server.client_port.connection import UPLOAD_IDLE_S
from kvstore.server.http2.frames import DATA, frame
from kvstore.server.http2.sending import NARROW_WINDOW, STREAM_WINDOW
from tests.server.http2.senders import MOST, SIZE, Port, outcomes, shrink_budgets

LATE = CONTEXT_DEADLINE_EXCEEDED.message


@pytest.fixture
def port(monkeypatch):
    shrink_budgets(monkeypatch)
    return Port()


def tick(port, seconds):
    """Let whole seconds pass as on a listener, without the looks in between."""
    for _ in range(int(seconds)):
        port.now += 1
        port.carry()
        for link in port.links:
            link.server.expire(port.now)
        port.carry()


@pytest.mark.parametrize(("connections", "each"), [(1, 100), (4, 25), (50, 1)])
def test_a_bulk_load_of_more_than_the_budget_arrives_whole(port, connections, each):
    senders = [sender for _ in range(connections) for sender in port.link().upload(each)]
    port.run(5, until=senders)
    assert (outcomes(senders), port.memory.held) == ({"served"}, 0)


def test_a_bulk_load_on_a_slow_link_is_not_refused(port):
    senders = port.link(rate=1_000_000).upload(60)
    port.run(30, until=senders)
    assert outcomes(senders) == {"served"}


def test_a_bulk_load_whose_client_freezes_for_a_while_is_not_refused(port):
    link = port.link(rate=20_000_000)
    senders = link.upload(100)
    port.run(0.3)
    link.frozen = True
    port.run(2)
    link.frozen = False
    port.run(10, until=senders)
    assert outcomes(senders) == {"served"}


@pytest.mark.parametrize("size", [NARROW_WINDOW, 10_000, SIZE])
def test_a_backlog_holds_back_all_but_small_requests(port, size):
    port.memory.backlog = lambda: 13 * SIZE
    link = port.link()
    link.upload(1, 2000)
    port.carry()
    senders, small = link.upload(3, size), link.upload(1, 5)
    port.run(1)
    assert (outcomes(senders), outcomes(small)) == ({""}, {"served"})
    port.memory.backlog = lambda: 0
    port.run(1, until=senders)
    assert outcomes(senders) == {"served"}
    link.server.adjust_first_window()
    port.carry()
    assert link.client.remote_settings.initial_window_size == STREAM_WINDOW


def test_connections_are_served_round_robin_behind_a_backlog(port):
    port.memory.backlog = lambda: 4 * SIZE
    busy = port.link().upload(30)
    port.run(0.1)
    modest = port.link().upload()
    port.run(0.1)
    port.memory.backlog = lambda: 4 * SIZE - 1
    port.run(1, until=modest)
    assert [sender.outcome for sender in busy].count("served") == 1


def test_stalled_uploads_are_refused_first_once_they_fill_all_memory(port):
    link, stalled = port.link(), []
    while not port.memory.refused:
        assert len(stalled) < 2 * MOST // SIZE
        stalled += link.upload(pause_at=SIZE - 1000)
        port.run(0.6)
    fast = link.upload(5)
    port.run(2, until=fast)
    assert (outcomes(stalled), outcomes(fast)) == ({"", "REFUSED_STREAM"}, {"served"})


def test_cancelled_requests_and_lost_connections_give_their_memory_back(port):
    cancelling, lost = port.link(), port.link()
    for link in (cancelling, lost):
        link.upload(12, pause_at=SIZE // 2)
    port.run(1)
    cancelling.cancel_all()
    lost.server.lost()
    port.links.remove(lost)
    senders = port.link().upload(4)
    port.carry()
    assert (outcomes(senders), port.memory.held) == ({"served"}, 0)


def test_padding_does_not_use_up_the_window_of_a_request(port):
    link = port.link()
    [sender] = link.upload(1, 20 * SIZE)
    while link.carry(padding=255):
        pass
    assert sender.outcome == "served"


def test_a_client_that_ignores_narrow_windows_is_refused_at_the_budget(port):
    link = port.link()
    link.client.remote_settings.acknowledge = dict
    port.memory.backlog = lambda: 13 * SIZE
    senders = link.upload(200)
    port.carry()
    refused = [sender.outcome for sender in senders].count("REFUSED_STREAM")
    assert refused == port.memory.refused > 0


def test_data_after_the_end_of_an_upload_that_waits_ends_only_its_stream(port):
    port.memory.backlog = lambda: 4 * SIZE
    link = port.link()
    [sender] = link.upload()
    port.carry()
    link.server.receive(frame(DATA, 0, 1, b"more"), 0.0)
    port.carry()
    assert (sender.outcome, port.memory.held, link.server.over) == ("STREAM_CLOSED", 0, False)


def test_an_upload_that_makes_progress_lives_until_its_own_deadline(port):
    link = port.link()
    [endless] = link.upload(rate=1000)
    [limited] = link.upload(rate=1000, fields=[("grpc-timeout", "150S")])
    tick(port, 149)
    assert (endless.outcome, limited.outcome) == ("", "")
    tick(port, 3)
    assert (endless.outcome, limited.outcome) == ("", LATE)
    tick(port, 150)
    assert endless.outcome == "served"


@pytest.mark.parametrize("sent", [0, 100_000])
def test_a_silent_upload_is_given_up_although_newer_ones_go_on(port, sent):
    link = port.link()
    [silent], [newer] = link.upload(pause_at=sent), link.upload(rate=1000)
    tick(port, UPLOAD_IDLE_S - 1)
    assert not silent.outcome
    tick(port, 3)
    assert (silent.outcome, newer.outcome) == (LATE, "")


def test_an_upload_may_wait_in_its_client_behind_an_older_one(port):
    link = port.link()
    [older], [second] = link.upload(rate=2000), link.upload(pause_at=0)
    tick(port, 151)
    second.pause_at = math.inf
    port.carry()
    assert outcomes([older, second]) == {"served"}


def test_waiting_for_the_server_counts_against_the_deadline_but_is_not_silence(port):
    port.memory.backlog = lambda: 4 * SIZE
    link = port.link()
    patient = link.upload(20)
    [hasty] = link.upload(fields=[("grpc-timeout", "5S")])
    tick(port, 2 * UPLOAD_IDLE_S)
    assert (outcomes(patient), hasty.outcome) == ({""}, LATE)
    port.memory.backlog = lambda: 0
    port.run(1, until=patient)
    assert outcomes(patient) == {"served"}


def test_a_call_has_only_the_rest_of_its_timeout_after_its_upload(port):
    link = port.link()
    link.upload(1, 9_000, rate=1000, fields=[("grpc-timeout", "1M")])
    tick(port, 9)
    assert [timeout for _, timeout in link.sections] == [b"52000m"]
