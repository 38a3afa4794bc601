"""A client that keeps reading gets what etcd would give it, whatever other readers do."""

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from tests.harness.linux import only_on_linux
from tests.readers.verdict import compare
from tests.upgrade.versions import unpack

pytestmark = [pytest.mark.medium, only_on_linux("reading a member's peak memory")]

SEEDS = {
    "a thousand fast watchers and a compaction": 1,
    "a reader that pauses": 4,
    "stopped lists behind a proxy": 9,
    "slow watches and a compaction": 16,
    "stopped watches with distinct backlogs": 77,
}
"""Choose them anew if `draw` changes. The runner's `--show` prints a mix."""
LONG_SEEDS = [2, 3, 7, 14, 22, 24, 99, 185, 1161]


@pytest.mark.parametrize(
    "seed",
    [*SEEDS.values(), *(pytest.param(seed, marks=pytest.mark.long) for seed in LONG_SEEDS)],
)
def test_a_mix_of_readers_is_served_as_by_etcd(seed):
    verdict = compare(seed, PROGRAM)
    assert verdict.word == "ok", f"{verdict}: python -m tests.readers --seeds 1 --start {seed}"


@pytest.mark.long
def test_a_mix_finds_the_events_that_release_0_11_0_loses(tmp_path):
    release = unpack("0.11.0", tmp_path)
    variables = [f"{name}={value}" for name, value in release.environment.items()]
    program = ["env", *variables, release.python, *release.program]
    verdict = compare(SEEDS["stopped watches with distinct backlogs"], program)
    assert any("silent loss" in fault for fault in verdict.faults), verdict
