"""Automatic defragmentation and joining, in scenarios and under the simulator's faults."""

from dataclasses import replace
from functools import partial

import pytest

from jepsen.simulator.plan import Plan
from jepsen.simulator.simulator import Simulation
from kvstore.api.errors import Code
from kvstore.pb import rpc_pb2
from kvstore.server.config.config import PERIODIC, AutoCompaction
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.membership.joining import Add, Replace, Start, next_step
from kvstore.server.node.request import Kind
from kvstore.testing.simulation.machines.rpc import Exchange
from tests.harness.scenario import Scenario

QUOTA = 100_000
VALUE_BYTES = 4000


def turn_on(node, *, compacting=True):
    compaction = AutoCompaction(PERIODIC, 3.0) if compacting else None
    node.config = replace(node.config, auto_defrag=True, auto_compaction=compaction)
    node.limits = replace(node.limits, quota_bytes=QUOTA)
    node.backend.peak_bytes = 0


def ask(loop, node, path, request, answered):
    """Call a member as a client. Only a success is passed on."""
    messages = []
    exchange = Exchange(
        loop,
        node,
        f"/etcdserverpb.{path}",
        "upkeep",
        timeout_s=2.0,
        on_message=messages.append,
        on_end=lambda status: status.code is Code.OK and answered(messages[0]),
    )
    exchange.send(request.SerializeToString(), last=True)


class Upkeep(Scenario):
    def __init__(self, **options):
        super().__init__(1)
        for node in self.nodes:
            node.crash()
            turn_on(node, **options)
        self.run(0.1)
        for node in self.nodes:
            node.start()
        self.until(lambda: all(node.serves for node in self.nodes))
        self.leader = next(node for node in self.nodes if node.member.is_leader)
        self.follower = next(node for node in self.nodes if node is not self.leader)

    def alarms(self):
        return [kind for _, kind in self.leader.member.applier.alarms.active()]

    def fill(self, *, keys):
        for number in range(2 * QUOTA // VALUE_BYTES):
            request = rpc_pb2.PutRequest(
                key=b"%d" % (number % keys), value=b"%0*d" % (VALUE_BYTES, number)
            )
            ask(self.simulation.loop, self.leader, "KV/Put", request, id)
            self.run(0.02)
        self.until(self.alarms)

    def raise_alarm(self, kind):
        request = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=7, alarm=kind)
        self.leader.enter(lambda: self.leader.propose(Kind.ALARM, request.SerializeToString(), id))

    def defragment(self, node):
        done, request = [], rpc_pb2.DefragmentRequest()
        ask(self.simulation.loop, node, "Maintenance/Defragment", request, done.append)
        self.until(lambda: done)

    def compact(self):
        done, revision = [], self.leader.parts.core.store.revision
        request = rpc_pb2.CompactionRequest(revision=revision, physical=True)
        ask(self.simulation.loop, self.leader, "KV/Compact", request, done.append)
        self.until(lambda: done)
        self.run(0.3)

    def restart(self, **settings):
        for node in self.nodes:
            node.crash()
            node.config = replace(node.config, **settings)
        self.run(0.1)
        for node in self.nodes:
            node.start()
        self.until(lambda: all(node.serves for node in self.nodes))
        self.leader = next(node for node in self.nodes if node.member.is_leader)

    def defragmentations(self):
        return [node.parts.defragmenter.duration.count for node in self.nodes if node.up]


def test_each_member_defragments_once_and_then_the_alarm_is_cleared():
    scenario = Upkeep()
    scenario.fill(keys=1)
    scenario.until(lambda: not scenario.alarms())
    scenario.run(60)
    assert scenario.defragmentations() == [1, 1, 1]
    scenario.raise_alarm(rpc_pb2.NOSPACE)  # as the fault of that name does
    scenario.run(60)
    assert scenario.alarms() == [rpc_pb2.NOSPACE]


@pytest.mark.parametrize(("keys", "compacting"), [(1000, True), (1, False)])
def test_the_alarm_stays_while_live_keys_or_kept_history_fill_the_database(keys, compacting):
    scenario = Upkeep(compacting=compacting)
    scenario.fill(keys=keys)
    scenario.run(60)
    assert (bool(scenario.alarms()), scenario.defragmentations()) == (True, [0, 0, 0])


@pytest.mark.parametrize("trouble", ["down", "full disk"])
@pytest.mark.long
def test_the_alarm_stays_until_the_last_member_has_room(trouble):
    scenario = Upkeep()
    scenario.fill(keys=1)
    if trouble == "down":
        scenario.follower.crash()
    else:
        scenario.follower.backend.free_bytes = 0
    scenario.run(60)
    assert (bool(scenario.alarms()), sum(scenario.defragmentations())) == (True, 2)
    scenario.follower.backend.free_bytes = 2**40
    if trouble == "down":
        scenario.follower.start()
    scenario.until(lambda: not scenario.alarms(), 400)


@pytest.mark.parametrize("leader_first", [False, True])
def test_manual_defragmentations_count_even_after_a_restart_of_all(leader_first):
    scenario = Upkeep(compacting=False)
    scenario.restart(auto_defrag=False)
    scenario.fill(keys=1)
    scenario.compact()
    for node in sorted(scenario.nodes, key=lambda node: (node is scenario.leader) != leader_first):
        scenario.defragment(node)
    scenario.restart(auto_defrag=True)
    scenario.until(lambda: not scenario.alarms())
    assert scenario.defragmentations() == [0, 0, 0]


def test_a_defragmentation_does_not_count_for_a_later_alarm():
    scenario = Upkeep()
    scenario.fill(keys=1)
    scenario.until(lambda: not scenario.alarms())
    scenario.raise_alarm(rpc_pb2.NOSPACE)  # before the next round, as a put that never fits does
    scenario.run(30)
    assert scenario.alarms() == [rpc_pb2.NOSPACE]


def test_corrupt_is_never_cleared():
    scenario = Upkeep()
    scenario.fill(keys=1)
    scenario.until(lambda: sum(scenario.defragmentations()) == 1)
    scenario.raise_alarm(rpc_pb2.CORRUPT)
    scenario.run(60)
    assert scenario.alarms() == [rpc_pb2.CORRUPT]


class Defragmenting(Simulation):
    """History fills small databases while members crash and links fail. Defragmenting is slow."""

    def __init__(self, seed):
        without = frozenset({"defragment"})
        plan = Plan(seed, 3, 0, 0, 0, changes=False, plain=True, files=False, without=without)
        super().__init__(plan)
        self.most_at_once, self.seen = 0, set()
        for node in self.nodes:
            turn_on(node)
        self._write()

    def _write(self):
        running = [n for n in self.nodes if n.up and n.parts.defragmenter.running]
        self.seen.update(
            (node.name, node.parts.defragmenter.duration.count) for node in self.nodes if node.up
        )
        reachable = [n for n in running if not n.paused]
        self.most_at_once = max(self.most_at_once, len(reachable))
        self.loop.after(0.05, "upkeep writes", self._write)
        serving = [node for node in self.nodes if node.serves]
        for node in serving:
            node.backend.peak_bytes = node.backend.peak_bytes or 0
        if serving and self.loop.now < self.plan.chaos_s - 15:
            request = rpc_pb2.PutRequest(key=b"upkeep", value=b"%01000f" % self.loop.now)
            ask(self.loop, self.loop.random.choice(serving), "KV/Put", request, id)


class Joining(Simulation):
    """A member joins under faults, in place of one that has lost its disk or as a fourth."""

    def __init__(self, seed, *, replaces):
        super().__init__(Plan(seed, 3, 2, 0, 1, changes=False, plain=True))
        self.name, self.joined = "n3" if replaces else "n4", None
        self._lost = self.nodes[2] if replaces else None
        self.loop.after(1.0, "joiner looks", self._look)

    def _look(self):
        if self.joined is not None:
            return
        self.loop.after(0.3, "joiner looks", self._look)
        if self._lost is not None and not self._lost.gone:
            if not all(node.up and node.published for node in self.nodes):
                return
            self._lost.crash()
            self._lost.gone = True
        if serving := [node for node in self.nodes if node.serves_all]:
            node = self.loop.random.choice(serving)
            request = rpc_pb2.MemberListRequest(linearizable=True)
            ask(self.loop, node, "Cluster/MemberList", request, partial(self._step, node))

    def _step(self, node, answer):
        url = f"http://{self.name}:2380"
        members = [
            MemberInfo(m.ID, m.name, tuple(m.peerURLs), tuple(m.clientURLs), m.isLearner)
            for m in rpc_pb2.MemberListResponse.FromString(answer).members
        ]
        if self.joined is not None:
            return
        match next_step(members, self.name, lambda member: url in member.peer_urls):
            case Add():
                request = rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=True)
                ask(self.loop, node, "Cluster/MemberAdd", request, id)
            case Replace(old):
                ask(
                    self.loop,
                    node,
                    "Cluster/MemberRemove",
                    rpc_pb2.MemberRemoveRequest(ID=old.id),
                    id,
                )
            case Start(member_id):
                self.joined = self._join(f"{self.name} anew", member_id)
                self.joined.config = replace(self.joined.config, name=self.name)
                self.joined.joins = True
                self.joined.start()

    def _recover(self):
        self._end_chaos()
        assert self._run_for(60, lambda: self.joined is not None and not self.joined.joins)
        super()._recover()


SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 4))]


@pytest.mark.parametrize("seed", SEEDS)
def test_under_faults_members_defragment_one_at_a_time_and_stay_alike(seed):
    simulation = Defragmenting(seed)
    simulation.run()
    assert simulation.most_at_once <= 1
    assert any(count for _, count in simulation.seen), "else the run would prove little"


@pytest.mark.parametrize("replaces", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.long
def test_under_faults_a_member_joins_and_votes(seed, replaces):
    simulation = Joining(seed, replaces=replaces)
    simulation.run()
    voters = simulation.checks.cluster.voters()
    assert len(voters) == len(simulation.checks.cluster.members) == 4 - replaces
    assert simulation.joined.id in {voter.id for voter in voters}
