"""A leader waits a moment for the clients that it has just answered, and no longer."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvstore.pb import rpc_pb2
from kvstore.server.node import gathering
from kvstore.server.node.gathering import HANDFUL, MAX_PAUSE, WAIT_S, Gathering
from kvstore.server.node.member import Limits
from kvstore.server.node.proposals import Result
from kvstore.server.node.request import Kind
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.node.single import Single

CLIENTS = 20
PUT = rpc_pb2.PutRequest(key=b"k").SerializeToString()


class Leader(Single):
    """A leader whose timers end when a test says so."""

    def __init__(self) -> None:
        self.timers: list[Callable[[], None]] = []
        super().__init__(MemoryBackend(), Limits(), later=self._later)
        self.answers: list[Result] = []

    def _later(self, delay_s: float, work: Callable[[], None]) -> None:
        if delay_s == WAIT_S:
            self.timers.append(work)

    def time_passes(self) -> None:
        """End all waits."""
        timers, self.timers = self.timers, []
        for timer in timers:
            timer()
        self.run()

    def requests(self, count: int, *, together: bool = False) -> None:
        """Take requests: each in a turn of its own, or all in one."""
        for _ in range(count):
            self.member.propose(Kind.PUT, PUT, self.answers.append)
            if not together:
                self.run()
        self.run()

    def round(self, count: int) -> None:
        """Answer a number of clients at once."""
        self.requests(count, together=True)
        self.time_passes()
        self.batches.clear()
        self.answers.clear()


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_clients_that_come_back_one_by_one_share_a_round(leader: Leader) -> None:
    leader.requests(CLIENTS, together=True)
    leader.batches.clear()
    leader.answers.clear()
    leader.requests(CLIENTS)
    assert leader.batches[0] == round(CLIENTS * gathering.MOST)
    assert len(leader.answers) >= leader.batches[0]


def test_the_wait_ends_by_time(leader: Leader) -> None:
    leader.requests(CLIENTS, together=True)
    leader.batches.clear()
    leader.requests(CLIENTS // 2 + 1)
    assert leader.batches == []
    leader.time_passes()
    assert leader.batches == [CLIENTS // 2 + 1]


def test_rounds_that_end_during_a_wait_do_not_prolong_it(leader: Leader) -> None:
    """Members far apart have many in flight."""
    leader.requests(CLIENTS, together=True)
    leader.requests(1)
    (ends_wait,) = leader.timers
    leader.member.propose_as_leader(Kind.PUT, PUT)
    leader.run()
    leader.batches.clear()
    ends_wait()
    leader.run()
    assert leader.batches == [1]


def test_a_lone_client_never_waits(leader: Leader) -> None:
    """Not even for the entries that the leader writes itself."""
    for number in range(1, 20):
        leader.member.propose_as_leader(Kind.PUT, PUT)
        leader.requests(1)
        assert (len(leader.answers), leader.timers) == (number, [])


@pytest.mark.parametrize("clients", [2, 3, 5])
def test_a_few_clients_share_their_rounds(leader: Leader, clients: int) -> None:
    leader.requests(clients, together=True)
    leader.batches.clear()
    leader.requests(20 * clients)
    assert leader.batches == [clients] * 20


@pytest.mark.parametrize("ratio", [2, 3, 5, 20])
def test_a_fast_writer_seldom_waits_in_vain_for_a_slow_one(leader: Leader, ratio: int) -> None:
    """The slow one's request arrives with every so many of the fast one's."""
    writes, waits = 1000, 0
    for number in range(writes):
        leader.answers.clear()
        leader.requests(1 if number % ratio else 2, together=True)
        if not leader.answers:
            waits += 1
            leader.time_passes()
    assert 0 < waits < writes // 10


@pytest.mark.parametrize(
    ("writers", "late_s", "most_waits"),
    [(2, 0.0002, 1000), (2, 0.0015, 30), (3, 0.0015, 1000), (6, 0.0025, 30)],
)
def test_a_writer_waits_for_others_only_if_that_saves_more_time(writers, late_s, most_waits):
    """A round takes a millisecond. The other writers come within each wait, but perhaps late."""
    now, waits = [0.0], 0
    queued = [0]
    rounds = Gathering(lambda *_: None, lambda: now[0], lambda: queued[0], lambda: None)
    for _ in range(1000):
        queued[0] = 1
        if rounds.waits():
            waits += 1
            now[0] += late_s
        queued[0] = writers
        assert not rounds.waits()
        rounds.began(writers)
        queued[0], now[0] = 0, now[0] + 0.001
        rounds.committed(writers)
    assert most_waits // 2 < waits <= most_waits


def test_waits_in_vain_become_rare(leader: Leader) -> None:
    """Clients far away must not pay for a wait that cannot help."""
    waits = 0
    for _ in range(400):
        leader.batches.clear()
        leader.requests(HANDFUL + 1, together=True)
        leader.requests(1)
        waits += len(leader.batches) < 2
        leader.time_passes()
    assert 0 < waits <= 8 + 2 * 400 // MAX_PAUSE  # an iteration has two rounds


def test_clients_stay_together(leader: Leader) -> None:
    """Each sends its next request when it has its answer, one after the other."""
    leader.requests(CLIENTS, together=True)
    for _ in range(5):
        back = len(leader.answers)
        leader.answers.clear()
        leader.batches.clear()
        leader.requests(back)
        assert leader.batches[0] > CLIENTS * 0.6
