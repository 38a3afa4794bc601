"""What a member refuses because it is behind, or because its leader hands over; on virtual time."""

import pytest

from kvstore.api.errors import REQUEST_TOO_MANY_REQUESTS, Code, EtcdError
from kvstore.server.node.member import MAX_APPLY_LAG
from kvstore.testing.simulation.machines.random_config import TICK_S
from tests.harness.scenario import Scenario


@pytest.fixture
def scenario() -> Scenario:
    return Scenario(1)


def test_a_member_that_cannot_apply_takes_no_more_proposals(scenario: Scenario) -> None:
    """GEN-08, GEN-18: definitely without effect, with code Unknown; others go on."""
    slow = scenario.followers[0]
    disk = slow.disk
    write_s, disk.write_s = disk.write_s, 1e6  # nothing becomes durable there, so nothing applied
    answers = [scenario.put(scenario.leader, b"k%d" % n) for n in range(MAX_APPLY_LAG + 10)]
    scenario.until(lambda: all(answers))
    raft = slow.member.raft
    scenario.until(lambda: raft.commit_index - slow.member.applied_index > MAX_APPLY_LAG)
    scenario.run(3 * TICK_S)  # a backlog counts once it has lasted

    with pytest.raises(EtcdError) as refused:
        scenario.put(slow, b"refused")
    assert refused.value.status is REQUEST_TOO_MANY_REQUESTS
    assert (refused.value.code, refused.value.message) == (
        Code.UNKNOWN,
        "etcdserver: too many requests",
    )
    accepted = scenario.put(scenario.leader, b"accepted")
    scenario.until(lambda: bool(accepted))
    assert isinstance(accepted[0], bytes)
    assert scenario.leader.store.get(b"refused") is None
    disk.write_s = write_s


def test_a_write_while_leadership_is_handed_over_waits_for_the_leader_that_comes_of_it(
    scenario: Scenario,
) -> None:
    """etcd drops it. Here the target is cut off, so the old leader goes on."""
    target = scenario.followers[0]
    scenario.isolate(target)
    scenario.leader.member.transfer_leadership(target.id)
    kept, forwarded = (
        scenario.put(scenario.leader, b"kept"),
        scenario.put(scenario.followers[1], b"forwarded"),
    )
    scenario.until(lambda: bool(kept and forwarded))
    assert isinstance(kept[0], bytes) and isinstance(forwarded[0], bytes)
    scenario.simulation.network.heal()
    scenario.run(10.0)
    assert [node.store.get(b"kept") is not None for node in scenario.nodes] == [True] * 3
