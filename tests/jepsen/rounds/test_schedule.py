"""Which faults come when, and which flags the members get."""

from itertools import combinations, islice
from random import Random

import pytest

from jepsen.cli.arguments import parse
from jepsen.generator import HARM_A_DISK, IN_EVERY_RUN, dealt, possible, rounds
from kvstore.nemesis import tuning
from kvstore.nemesis.catalogue import FAULTS, SERVER_MIX
from kvstore.nemesis.kind import Resource
from tests.harness.faults import as_fault

KINDS = [FAULTS[name] for name in SERVER_MIX]


def drawn(seed, kinds=KINDS, count=None, overlap=True):
    schedule = rounds(kinds, Random(seed), IN_EVERY_RUN, overlap=overlap)
    return list(islice(schedule, count or len(kinds)))


def names(schedule):
    return {kind.name for chosen in schedule for kind in chosen}


def test_any_choice_of_faults_comes_whole_and_overlapping_ones_share_no_resource():
    for seed in range(200):
        kinds = Random(seed).sample(KINDS, 1 + seed % len(KINDS))
        schedule = drawn(seed, kinds)
        assert schedule == drawn(seed, kinds)
        assert names(schedule) == names([kinds])
        for chosen in schedule:
            assert not any(a.holds & b.holds for a, b in combinations(chosen, 2))


def test_the_required_faults_come_first():
    for seed in range(100):
        assert names(drawn(seed, count=len(IN_EVERY_RUN))) >= set(IN_EVERY_RUN)


def test_membership_changes_overlap_with_faults_of_links():
    changes = [c for seed in range(20) for c in drawn(seed) if FAULTS["replace-member"] in c]
    assert any(kind.holds is Resource.PEER_LINKS for chosen in changes for kind in chosen)


def test_a_callers_own_fault_comes_alone_and_so_do_all_without_overlap():
    own = as_fault(lambda scene: iter(()), name="own")
    for seed in range(20):
        assert {len(chosen) for chosen in drawn(seed, [own, *KINDS]) if own in chosen} == {1}
        assert {len(chosen) for chosen in drawn(seed, overlap=False)} == {1}


@pytest.mark.parametrize(
    ("words", "required"),
    [
        ([], IN_EVERY_RUN),
        (["--seconds=5"], ()),
        (["--seconds=90"], IN_EVERY_RUN),
        (["--seconds=10m"], IN_EVERY_RUN),
        (["--every-fault"], SERVER_MIX),
        (["--every-fault", "--faults=kill,pause"], ("kill", "pause")),
    ],
)
def test_the_options_say_which_faults_must_come(words, required):
    assert set(parse(words)[1].owed) == set(required)


@pytest.mark.parametrize(
    "words", [[], ["--every-fault"], ["--seconds=90"], ["--faults=kill"], ["--workloads=set"]]
)
def test_only_a_run_without_a_chosen_time_or_subject_owes_further_work(words):
    assert parse(words)[1].owes_work == (words in ([], ["--every-fault"]))


def test_any_ten_consecutive_seeds_are_dealt_every_kind_that_the_machine_has():
    for number in range(200):
        random = Random(number)
        kinds = random.sample(KINDS, len(KINDS) - number % 20)
        first = random.randrange(-100, 10**7)
        hands = [dealt(seed, kinds, IN_EVERY_RUN) for seed in range(first, first + 10)]
        assert {name for hand in hands for name in hand} == names([kinds]) - {*IN_EVERY_RUN}
        for hand in hands:
            assert len({*hand} - {*HARM_A_DISK}) == 3
            assert len({*hand} & {*HARM_A_DISK}) == min(1, len(names([kinds]) & {*HARM_A_DISK}))


def test_a_disk_fault_is_required_even_where_syncs_cannot_be_changed():
    kinds = KINDS
    for name in ("failing-sync", "torn-log", "slow-disk"):
        assert possible(["pause", "failing-sync"], kinds) == {"pause", name}
        kinds = [kind for kind in kinds if kind.name != name]


HELP = (
    "--heartbeat-interval '100'\n--election-timeout '1000'\n--experimental-compaction-batch-limit 1"
)
BATCHES = "--experimental-compaction-batch-limit=100"


def test_a_server_gets_only_the_flags_that_its_help_lists():
    assert tuning.flags(HELP, ()) == ("--heartbeat-interval=50", "--election-timeout=500", BATCHES)
    assert tuning.flags("", ()) == ()


@pytest.mark.parametrize(
    "given", [["--heartbeat-interval=200"], ["-heartbeat-interval", "200"], []]
)
def test_a_users_timing_is_not_mixed_with_ours(given, monkeypatch):
    if not given:
        monkeypatch.setenv("ETCD_HEARTBEAT_INTERVAL", "200")
    assert tuning.setting("heartbeat-interval", given) == "200"
    assert tuning.flags(HELP, given) == (BATCHES,)
