"""`leader` and `followers` are right immediately after a fault."""

from collections.abc import Callable, Iterator, Sequence

import pytest

from kvstore.testing import Cluster, NotInTime
from kvstore.testing.fixtures.baseline import Baseline

pytestmark = pytest.mark.long
FAULTS: dict[str, Callable[[Cluster, int], object]] = {
    "partition": lambda cluster, victim: cluster.partition([victim]),
    "cut outgoing": lambda cluster, victim: [cluster.cut(victim, i) for i in others(victim)],
    "cut incoming": lambda cluster, victim: [cluster.cut(i, victim) for i in others(victim)],
    "pause": Cluster.pause,
    "kill": Cluster.kill,
}


def others(number: int) -> list[int]:
    return [i for i in range(3) if i != number]


@pytest.fixture(scope="module")
def started(program: Sequence[str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Baseline]:
    directory = tmp_path_factory.mktemp("leader")
    with Cluster(3, directory, program=program, users={"root": "pw"}) as cluster:
        cluster.start()
        yield Baseline(cluster)


@pytest.fixture
def cluster(started: Baseline) -> Cluster:
    started.restore()
    return started.cluster


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_the_victim_neither_leads_nor_follows(cluster: Cluster, role: str, fault: str) -> None:
    victim = cluster.leader() if role == "leader" else cluster.followers()[0]
    FAULTS[fault](cluster, victim)
    assert cluster.leader_now() != victim
    assert cluster.leader() != victim
    assert cluster.followers() in [[i] for i in others(victim)]


def test_without_a_majority_there_is_no_leader(cluster: Cluster) -> None:
    cluster.partition([0], [1])
    with pytest.raises(NotInTime, match="a member leads a majority"):
        cluster.leader(timeout_s=0.5)


def test_slow_members_still_lead_and_follow(cluster: Cluster) -> None:
    for number in cluster.numbers:
        cluster.slow(number, 0.1)
    assert len(cluster.followers()) == 2
