"""Each check finds its buggy services under the simulator's default faults, and passes their twins.

`python -m tests.detection.twins` runs the same pairs under ``kvstore chaos``.
"""

import asyncio

import pytest

from kvstore.testing import simulate
from kvstore.testing.checks.rules import CHECKS
from kvstore.testing.simulation.trial import CheckFailed
from tests.detection.twins import services
from tests.detection.twins.pairs import ON_ETCD, ON_KUBERNETES

EVERY_PAIR = pytest.mark.parametrize("pair", ON_ETCD, ids=lambda pair: pair.name)


def run(pair, *, is_buggy, seeds):
    @simulate(seeds=seeds, strict=True, deny=[pair.check] if pair.is_denied else [])
    async def test(sim):
        if pair.has_load:
            sim.spawn("load", services.run, services.load, False)
        for number in range(pair.copies):
            sim.spawn(f"copy {number}", services.run, pair.service, is_buggy)
        await sim.chaos(seconds=40, faults=pair.simulated_faults)

    test()


def test_every_check_has_a_buggy_program_and_a_correct_twin():
    assert {pair.check for pair in ON_ETCD} | set(ON_KUBERNETES) == set(CHECKS)


@pytest.mark.medium
@EVERY_PAIR
def test_the_default_faults_let_a_check_find_its_bug(pair):
    with pytest.raises(CheckFailed, match=pair.check):
        run(pair, is_buggy=True, seeds=range(1, 41))


@pytest.mark.medium
@EVERY_PAIR
def test_no_check_blames_the_correct_twin(pair):
    run(pair, is_buggy=False, seeds=[1, 2, 3])


def test_a_fault_right_after_the_read_does_not_hide_a_watch_from_now():
    def cut_early(*, is_buggy):
        @simulate(seeds=[1], strict=True, deny=["list-watch-gap"])
        async def test(sim):
            sim.spawn("copy", services.run, services.starts_from_now, is_buggy)
            await asyncio.sleep(1)
            sim.cut_watch()
            await asyncio.sleep(10)

        test()

    cut_early(is_buggy=False)
    with pytest.raises(CheckFailed, match="list-watch-gap"):
        cut_early(is_buggy=True)
