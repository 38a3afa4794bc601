"""The clusters that the scenarios with processes share: each is as it was when a test is done."""

from collections.abc import Iterator

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from tests.harness.cluster import Cluster
from tests.harness.processes import FLAGS
from tests.harness.scenario import ended_scenarios  # noqa: F401


@pytest.fixture(scope="module")
def started_three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(3, tmp_path_factory.mktemp("three"), PROGRAM, FLAGS, links=True) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def three(started_three: Cluster) -> Iterator[Cluster]:
    """Three members behind links; tests use keys of their own and heal what they break."""
    yield started_three
    started_three.heal()
    for number, member in enumerate(started_three.members):
        if member.running:
            started_three.resume(number)
    started_three.start()


@pytest.fixture(scope="module")
def started_one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(1, tmp_path_factory.mktemp("one"), PROGRAM, FLAGS) as cluster:
        yield cluster


@pytest.fixture
def one(started_one: Cluster) -> Cluster:
    """A lone member."""
    started_one.start()
    return started_one
