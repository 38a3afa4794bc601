"""Scenarios with the services, and with the real log and LMDB: scenarios 2, 18, 22, 24, 25."""

from kvstore.api.errors import Status
from kvstore.pb import lock_pb2, rpc_pb2
from kvstore.server.node.applied import load_applied
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.rpc import OK
from tests.harness import scenario_requests
from tests.harness.scenario import Scenario

LOCK = "/v3lockpb.Lock/Lock"
DEFRAGMENT = "/etcdserverpb.Maintenance/Defragment"
HOLDER, WAITER = 11, 12
KEYS = [b"k%d" % number for number in range(5)]
WRITES = 100
"""More than any member of the simulation keeps in its log."""
SLOW_S = 0.5
"""Mean time of a backend's commit where a crash is to come into it."""


def test_scenario_11456_a_lease_that_ends_in_the_line_gets_no_lock() -> None:
    """Scenario 2: the Lock call is answered with an error, also when the holder has left."""
    scenario = Scenario(2)
    [member, _] = scenario.followers
    scenario_requests.grant(scenario, member, HOLDER, 60)
    scenario_requests.grant(scenario, member, WAITER, 2)
    held = scenario_requests.call(
        scenario, member, LOCK, lock_pb2.LockRequest(name=b"l", lease=HOLDER)
    )
    scenario.until(lambda: bool(held))
    assert held[0][0] == OK
    waits = scenario_requests.call(
        scenario, member, LOCK, lock_pb2.LockRequest(name=b"l", lease=WAITER)
    )
    scenario.until(lambda: WAITER not in member.lessor.ids())
    scenario_requests.revoke(scenario, member, HOLDER)
    scenario.until(lambda: bool(waits))
    assert waits[0][0] != OK


def write_all(scenario: Scenario, node: Node) -> int:
    """Put all keys in one transaction; return its revision."""
    value = b"%d" % scenario.simulation.loop.events
    puts = [
        rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value + key))
        for key in KEYS
    ]
    answer = scenario_requests.ask(scenario, node, Kind.TXN, rpc_pb2.TxnRequest(success=puts))
    assert isinstance(answer, bytes), answer
    return node.store.revision


def test_scenario_17247_no_event_comes_twice_and_no_revision_is_split() -> None:
    """Scenario 18 (17247, PR 15274): for watches from now and from the beginning, on a member that
    follows and on one that a snapshot brings back."""
    scenario = Scenario(18)
    first = write_all(scenario, scenario.leader)
    lagging, _ = scenario.followers
    watches = [
        scenario_requests.Watch(scenario, node, start)
        for node in scenario.nodes
        for start in (0, 1)
    ]
    scenario.leave_behind(lagging)
    others = [node for node in scenario.nodes if node is not lagging]
    for _ in range(WRITES):
        last = write_all(scenario, scenario_requests.leader_of(scenario, others))
    scenario.simulation.network.heal()
    watches += [scenario_requests.Watch(scenario, node, first) for node in scenario.nodes]
    for watch in watches:
        scenario.until(lambda watch=watch: watch.has(last))
        begin = first if watch.events[0][0] == first else first + 1
        expected = [(revision, key) for revision in range(begin, last + 1) for key in KEYS]
        assert watch.events == expected
        ends = [revisions[-1] for revisions in watch.responses]
        begins = [revisions[0] for revisions in watch.responses[1:]]
        assert all(end < begin for end, begin in zip(ends, begins, strict=False))
    assert installed(scenario)


def crash_and_agree(scenario: Scenario, victim: Node) -> None:
    """Kill a member, start it, and wait until all members are equal."""
    committed = victim.member.durable.index
    victim.crash()
    applied = load_applied(victim.backend)
    assert applied is not None
    assert applied.index >= committed
    victim.start()
    scenario_requests.put(scenario, scenario_requests.leader_of(scenario, scenario.nodes), b"after")
    scenario.until(lambda: all(node.published for node in scenario.nodes))
    scenario.until(lambda: not scenario.simulation.checks.divergence())
    scenario.simulation.checks.check_final_state()


def test_scenario_13766_a_member_killed_while_it_commits_has_data_and_index_as_one() -> None:
    """Scenario 22 (13766, 13514): on the real log and LMDB, at whatever moment of a commit."""
    scenario = Scenario(22, files=True)
    for number in range(6):
        victim = scenario.nodes[number % 3]
        victim.commit_s = SLOW_S
        writer = next(node for node in scenario.nodes if node is not victim and node.serves)
        write_all(scenario, writer)
        scenario.until(lambda victim=victim: victim.thread.busy)
        write_all(scenario, writer)  # applied, and not in the commit that is under way
        victim.commit_s = 0.002
        crash_and_agree(scenario, victim)


def test_scenario_14685_a_member_killed_while_it_defragments_loses_nothing() -> None:
    """Scenario 24: on the real log and LMDB."""
    scenario = Scenario(24, files=True)
    for victim in scenario.nodes:
        write_all(scenario, victim)
        victim.commit_s = SLOW_S
        asked = scenario_requests.call(scenario, victim, DEFRAGMENT, rpc_pb2.DefragmentRequest())
        scenario.until(lambda victim=victim: victim.thread.busy)
        victim.commit_s = 0.002
        crash_and_agree(scenario, victim)
        assert asked == [] or asked[0][0] != OK


def installed(scenario: Scenario) -> int:
    counts = scenario.simulation.checks.counts
    names = ("snapshot installed", "snapshot installed while committing")
    return sum(counts.get(name, 0) for name in names)


def test_scenario_20271_a_defragmentation_beside_the_receipt_of_a_snapshot() -> None:
    """Scenario 25: on the real log and LMDB. Both are done, and the member is as the others."""
    scenario = Scenario(25, files=True)
    lagging, other = scenario.followers
    lagging.commit_s = 0.05
    scenario.leave_behind(lagging)
    for _ in range(WRITES):
        write_all(scenario, other)
    scenario.simulation.network.heal()
    before = installed(scenario)
    answers: list[list[tuple[Status, bytes]]] = []

    def arrived() -> bool:
        """Defragment again and again until the snapshot is there."""
        if not answers or answers[-1]:
            answers.append(
                scenario_requests.call(scenario, lagging, DEFRAGMENT, rpc_pb2.DefragmentRequest())
            )
        return installed(scenario) > before

    scenario.until(arrived)
    scenario.until(lambda: all(answers))
    assert OK in [answer[0][0] for answer in answers]
    crash_and_agree(scenario, lagging)
