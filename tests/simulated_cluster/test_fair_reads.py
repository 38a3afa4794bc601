"""A client that asks for hundreds of reads at once keeps neither heartbeats nor others waiting."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pytest
from google.protobuf.message import Message

from kvstore.api.errors import (
    ELECTION_NO_LEADER,
    FUTURE_REV,
    REQUEST_TOO_MANY_REQUESTS,
    USER_EMPTY,
    Status,
)
from kvstore.api.rpcs import find_rpc
from kvstore.pb.election_pb2 import LeaderRequest
from kvstore.pb.rpc_pb2 import (
    DeleteRangeRequest,
    HashKVRequest,
    LeaseLeasesRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from kvstore.server.apply.operations import delete_range_steps, run_to_end
from kvstore.server.auth.checks import RULES
from kvstore.server.client_port.calls import Call, Plan
from kvstore.server.mvcc.steps import SLICE_KEYS, Steps
from kvstore.server.scheduling.scheduler import BUDGET_S
from kvstore.server.services import lanes
from kvstore.server.services.kv import FAST_GET_BYTES
from kvstore.server.services.reader import SLOTS_PER_CLIENT, Read
from kvstore.testing.simulation.machines.rpc import OK
from tests.harness.sampling import rest_long
from tests.harness.scenario import Scenario
from tests.harness.scenario_users import change
from tests.simulated_cluster.busy import reads_held

MANY = 100


def in_txn(request: RangeRequest) -> TxnRequest:
    return TxnRequest(success=[RequestOp(request_range=request)])


SHORT = RangeRequest(key=b"k0000", range_end=b"k0010", serializable=True)
LONG = RangeRequest(key=b"k", range_end=b"l", serializable=True)
READS: dict[str, Message] = {
    "short": SHORT,
    "linearizable": RangeRequest(key=SHORT.key, range_end=SHORT.range_end),
    "long": LONG,
    "large value": RangeRequest(key=b"z", serializable=True),
    "transaction": in_txn(SHORT),
    "long transaction": in_txn(LONG),
    "leases": LeaseLeasesRequest(),
    "hash": HashKVRequest(),
}
PUTS = [
    RequestOp(request_put=PutRequest(key=b"k%04d" % number, value=b"k%04d" % number))
    for number in range(3 * SLICE_KEYS)
]
FILL = [TxnRequest(success=PUTS[first : first + 100]) for first in range(0, len(PUTS), 100)]


@dataclass
class Client:
    """A `Caller` whose requests arrive in one turn, as those of one packet do."""

    peer: str
    answers: list[tuple[str, Status]]
    streams: dict[int, Call] = field(default_factory=dict)

    def send_response(self, number: int, message: bytes) -> None:
        self.refuse(number, OK)

    def refuse(self, number: int, status: Status) -> None:
        self.streams.pop(number, None)
        self.answers.append((self.peer, status))


class Readers(Scenario):
    """A leader on which every read takes all the time that an iteration has."""

    def __init__(self, *, slow: bool = True) -> None:
        super().__init__(0)
        self.answers: list[tuple[str, Status]] = []
        self.core = self.leader.parts.core
        self._asked = 0
        self._clients: dict[str, Client] = {}
        for request in (
            *FILL,
            PutRequest(key=b"z", value=bytes(FAST_GET_BYTES)),
            READS["large value"],
        ):
            self.ask("writer", request)
            assert self.answered() == [("writer", OK)]
        if slow:
            self.after_each_slice(partial(self.leader.processor.slow_step, BUDGET_S))

    def after_each_slice(self, then: Callable[[], None]) -> None:
        reader = self.core.reader
        run_slice = reader._slice

        def run(read: Read, steps: Steps[Any], **options: bool) -> bool:
            more = run_slice(read, steps, **options)
            then()
            return more

        reader._slice = run  # type: ignore[method-assign]

    def ask(self, client: str, request: Message, times: int = 1) -> None:
        path = next(path for path in RULES if find_rpc(path[1:]).request is type(request))
        router, caller = self.leader.parts.router, self.client(client)
        plan = router.plan(path, {})
        assert isinstance(plan, Plan)
        for _ in range(times):
            self._asked += 1
            body = request.SerializeToString()
            self.core.loop.call_soon(router.call, plan, caller, self._asked, b"", body)

    def client(self, name: str) -> Client:
        return self._clients.setdefault(name, Client(name, self.answers))

    def answered(self) -> list[tuple[str, Status]]:
        """Wait for all answers, and take them."""
        self.until(lambda: len(self.answers) == self._asked)
        answers, self._asked = self.answers.copy(), 0
        self.answers.clear()
        return answers


@pytest.mark.parametrize("name", rest_long(READS, after=2))
def test_one_read_overtakes_the_many_of_another_client(name: str) -> None:
    scenario = Readers()
    scenario.ask("greedy", READS[name], MANY)
    scenario.ask("modest", READS[name])
    answers = scenario.answered()
    assert {status for _, status in answers} == {OK}
    assert answers.index(("modest", OK)) <= 2 * SLOTS_PER_CLIENT


@pytest.mark.parametrize("request_", [LONG, in_txn(LONG)], ids=["range", "transaction"])
@pytest.mark.long
def test_a_long_read_gets_the_next_place_beside_a_client_that_waits_for_many(
    request_: Message,
) -> None:
    scenario = Readers(slow=False)
    scenario.ask("greedy", request_, MANY)
    scenario.ask("modest", request_)
    assert scenario.answered().index(("modest", OK)) <= 3 * SLOTS_PER_CLIENT


def test_a_full_queue_refuses_only_clients_that_wait_in_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lanes, "QUEUED_BYTES", 10 * (lanes.CALL_BYTES + SHORT.ByteSize()))
    scenario = Readers()
    for _ in range(2):
        scenario.core.scheduler.renew()
        scenario.ask("greedy", SHORT, 16)  # the first one need not wait
        scenario.ask("modest", SHORT)
        assert Counter(scenario.answered()) == {
            ("greedy", OK): 11,
            ("greedy", REQUEST_TOO_MANY_REQUESTS): 5,
            ("modest", OK): 1,
        }
    assert scenario.core.reader.refused == 10


@pytest.mark.parametrize("name", rest_long(READS, after=2))
def test_nothing_is_read_or_kept_for_a_client_that_has_left(name: str) -> None:
    scenario = Readers()
    before, client = scenario.core.store.ranges, scenario.client("slow")
    with reads_held(scenario.core.reader):
        scenario.ask("slow", READS[name], 3)
        scenario.run(1.0)
        assert scenario.core.reader._new.clients
        for call in client.streams.values():
            call.leave()
    scenario.until(lambda: not scenario.core.reader._new.clients)
    assert scenario.core.store.ranges == before


def test_a_read_that_has_waited_fails_alone() -> None:
    scenario = Readers()
    future = RangeRequest(key=b"k", revision=10**9, serializable=True)
    for request in (SHORT, future, in_txn(future), SHORT):
        scenario.ask("client", request)
    assert Counter(status for _, status in scenario.answered()) == {OK: 2, FUTURE_REV: 2}


def test_an_election_never_names_a_leader_that_went_while_its_read_waited() -> None:
    """The search ends in one turn of the event loop, and its task goes on in a later one."""
    scenario = Readers()
    scenario.ask("writer", PutRequest(key=b"e/1"))
    scenario.answered()
    applier = scenario.leader.member.applier
    with reads_held(scenario.core.reader):
        scenario.ask("slow", LeaderRequest(name=b"e"))
        scenario.run(1.0)

    def delete_after_the_search() -> None:
        request = DeleteRangeRequest(key=b"e/1")
        run_to_end(delete_range_steps(applier.store, applier.lessor, request, answered=True))

    scenario.after_each_slice(delete_after_the_search)
    assert scenario.answered()[0][1].message == ELECTION_NO_LEADER.message


@pytest.mark.parametrize("name", ["long", "long transaction"])
def test_a_long_read_ends_by_the_newest_rules(name: str) -> None:
    """Authentication is enabled between two of its slices."""
    scenario = Readers()
    reader = scenario.core.reader
    reader._long.pending = True  # no further turn
    scenario.ask("stranger", READS[name])
    scenario.until(lambda: bool(reader._running))
    change(scenario, "UserAdd", name="root", hashedPassword="unused")
    change(scenario, "UserGrantRole", user="root", role="root")
    change(scenario, "AuthEnable")
    reader._long.pending = False
    scenario.core.loop.call_soon(reader._long.later)
    assert scenario.answered() == [("stranger", USER_EMPTY)]
