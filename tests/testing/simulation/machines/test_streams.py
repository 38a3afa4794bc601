"""The simulated TCP: what a connection does to the bytes of its two ends."""

import asyncio

import pytest

from kvstore.server.sockets import PEER_TIMEOUT_S
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.random_config import RandomConfig
from kvstore.testing.simulation.machines.streams import End
from tests.harness.scenario import Scenario

SENT = [b"%d " % number * (number % 7 + 1) for number in range(200)]


class Reader(asyncio.Protocol):
    """Keeps what arrives, and how the connection ended."""

    def __init__(self) -> None:
        self.received = b""
        self.ends: list[Exception | None] = []

    def data_received(self, data: bytes) -> None:
        self.received += data

    def connection_lost(self, error: Exception | None) -> None:
        self.ends.append(error)


@pytest.fixture(params=range(3))
def scenario(request: pytest.FixtureRequest) -> Scenario:
    return Scenario(request.param, around=RandomConfig(streams=True, distance_s=0.02))


def connect(scenario: Scenario, a: Node, b: Node) -> tuple[End, Reader, Reader]:
    """Connect two members; return the end of `a`, and what each of them reads."""
    streams = scenario.simulation.streams
    assert streams is not None
    here, there = Reader(), Reader()
    return streams.join(a, here, b, there), here, there


def test_all_bytes_arrive_in_order_whatever_is_lost_below(scenario: Scenario) -> None:
    end, _, there = connect(scenario, *scenario.followers)
    scenario.simulation.network.drop = 0.3
    for data in SENT:
        end.write(data)
        scenario.run(0.003)
    end.close()
    scenario.until(lambda: bool(there.ends))
    assert there.received == b"".join(SENT)
    assert there.ends == [None]


def test_a_short_cut_holds_bytes_up_and_a_long_one_ends_the_connection(scenario: Scenario) -> None:
    a, b = scenario.followers
    end, here, there = connect(scenario, a, b)
    scenario.simulation.network.cut(a.id, b.id)
    end.write(b"late")
    scenario.run(PEER_TIMEOUT_S / 2)
    assert there.received == b""
    scenario.simulation.network.heal()
    scenario.until(lambda: there.received == b"late")

    scenario.simulation.network.cut(b.id, a.id)  # what arrives is not acknowledged
    end.write(b", twice")
    scenario.run(PEER_TIMEOUT_S / 2)
    end.write(b" or so")
    assert here.ends == []
    scenario.run(PEER_TIMEOUT_S)
    end.write(b".")
    scenario.until(lambda: bool(here.ends and there.ends))
    assert there.received == b"late, twice or so"


def test_a_dead_process_leaves_a_beginning_of_what_it_sent(scenario: Scenario) -> None:
    a, b = scenario.followers
    end, here, there = connect(scenario, a, b)
    for data in SENT:
        end.write(data)
    a.crash()
    scenario.until(lambda: bool(there.ends))
    assert b"".join(SENT).startswith(there.received)
    assert isinstance(there.ends[0], ConnectionResetError)
    assert here.ends == []


def test_a_paused_process_reads_when_it_goes_on(scenario: Scenario) -> None:
    a, b = scenario.followers
    end, _, there = connect(scenario, a, b)
    b.pause(3.0)
    end.write(b"waits")
    scenario.run(2.0)
    assert there.received == b""
    assert end.get_write_buffer_size() > 0
    b.resume()
    scenario.until(lambda: there.received == b"waits")
    assert end.get_write_buffer_size() == 0
