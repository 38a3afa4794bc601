"""The checkers can fail: broken servers are found, and nothing of them is left behind."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from jepsen.power.run import Kind
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.server.storage.wal.writer import WalWriter
from kvstore.testing import Cluster, MemberEnded
from kvstore.testing.simulation.machines.loop import Violation
from tests.mutants.patches import Patches
from tests.mutants.written.cli import RESULTS, main
from tests.mutants.written.find import (
    INVARIANTS,
    MEMBER_FAILS,
    NEVER_CALLED,
    hunt,
    method_of,
)
from tests.mutants.written.launch import FIRST_CALL, program
from tests.mutants.written.recorded_seeds import recorded_seeds
from tests.mutants.written.registry import Mutant, Sim, mutants

ALL = mutants()
QUICK = (
    "votes-for-a-shorter-log",
    "minority-commits",
    "follower-acknowledges-before-it-is-durable",
    "learners-commit",
    "reads-without-a-read-index",
    "copies-are-applied",
    "forwarded-batches-known-by-their-length",
    "pieces-of-frames-are-dropped",
    "applied-index-ahead-of-the-data",
    "compaction-drops-a-live-value",
    "event-lost-when-a-stream-is-full",
    "leases-expire-early",
    "lock-is-granted-at-the-first-look",
)
"""A slice through the topics; each is found within a few seeds."""


def everything() -> dict[str, object]:
    """What every class and module of the server holds now."""
    found: dict[str, object] = {}
    for name in [name for name in sys.modules if name.startswith(("kvstore", "raft"))]:
        found[name] = held = vars(sys.modules[name]).copy()
        if "_TERMED" in held:
            held["_TERMED"] = tuple(held["_TERMED"].items())
        for attribute, value in held.items():
            if isinstance(value, type) and value.__module__ == name:
                found[f"{name}:{attribute}"] = vars(value).copy()
    return found


@pytest.mark.long
def test_each_mutant_changes_the_server_and_takes_all_of_it_back() -> None:
    for mutant in ALL.values():
        with mutant.applied():  # imports what it needs
            pass
    before = everything()
    for mutant in ALL.values():
        with mutant.applied():
            assert everything() != before or mutant.name in OUTSIDE, mutant.name
        after = everything()
        assert after.keys() == before.keys(), mutant.name
        left = [] if after == before else [key for key in before if after[key] != before[key]]
        assert left == [], mutant.name


OUTSIDE = ("backend-not-synced",)
"""What changes a library's function, which `everything` does not look at."""


def test_a_patch_of_what_is_gone_fails() -> None:
    patches = Patches()
    with pytest.raises(AttributeError):
        patches.set(Sim, "no_such_name", None)
    patches.undo()


@pytest.mark.long
def test_a_hunt_whose_patch_is_never_called_says_that_nothing_is_broken() -> None:
    """A refactoring that goes round a patch must not pass for a mutant that is hard to find."""

    def patch(patches: Patches) -> None:
        patches.set(WalWriter, "_write", lambda self, token, batches: None)  # none is simulated

    hunts = Sim(chaos_s=1.0, seeds=1)
    unused = Mutant("unused", "storage", "nothing", "none", ("liveness",), hunts, patch)
    outcome = hunt(unused)
    assert (outcome.by, outcome.expected, outcome.calls) == ("", False, 0)
    assert NEVER_CALLED in outcome.text


@pytest.mark.parametrize("fails_anyway", [False, True])
def test_a_seed_finds_a_mutant_only_if_it_passes_without_it(fails_anyway, monkeypatch) -> None:
    class Server:
        is_broken = False

    def simulate(seed, plan):
        if seed == 2 and (Server.is_broken or fails_anyway):
            raise Violation("seed 2: no write through n1")

    def patch(patches):
        patches.set(Server, "is_broken", True)

    monkeypatch.setattr("tests.mutants.written.simulation.simulate", simulate)
    outcome = hunt(Mutant("broken", "peer", "writes", "none", ("liveness",), Sim(), patch))
    assert (outcome.by, outcome.tries) == ("" if fails_anyway else "liveness", 3)
    assert outcome.text.startswith("the unbroken server fails too: seed 2") == fails_anyway


def test_a_mutant_keeps_no_state_from_one_seed_to_the_next(monkeypatch) -> None:
    class Server:
        handle = print

    states = []

    def patch(patches):
        states.append([])
        patches.set(Server, "handle", states[-1].append)

    monkeypatch.setattr(
        "tests.mutants.written.simulation.simulate", lambda seed, _: Server.handle(seed)
    )
    outcome = hunt(Mutant("stateful", "peer", "nothing", "none", ("calm",), Sim(seeds=3), patch))
    assert (states, outcome.calls) == ([[0], [1], [2]], 3)


def test_the_last_hunts_saw_every_patch_at_work() -> None:
    """What `mutants.json` keeps of them; older ones did not count, nor is a number counted."""
    last = {found["mutant"]: found for found in json.loads(RESULTS.read_text())}
    for mutant in ALL.values():
        assert last[mutant.name].get("calls") != 0, mutant.name
    assert last.keys() == ALL.keys()


def test_there_are_enough_mutants_and_each_says_what_it_breaks() -> None:
    halves = [method_of(mutant) for mutant in ALL.values()]
    assert len(halves) >= 100
    assert {"sim", "chaos", "power"} == set(halves)
    invariants = {name for name, _ in INVARIANTS} | {MEMBER_FAILS}
    for mutant in ALL.values():
        assert mutant.breaks, mutant.name
        assert mutant.item, mutant.name
        assert mutant.caught_by, mutant.name
        if isinstance(mutant.hunt, Sim):
            assert set(mutant.caught_by) <= invariants, mutant.name
        else:
            assert all(": " in reported for reported in mutant.caught_by), mutant.name


def test_power_cuts_can_say_what_mutants_are_caught_by() -> None:
    possible = {f"power: {kind.value}" for kind in Kind}
    reported = {
        by for mutant in ALL.values() for by in mutant.caught_by if by.startswith("power: ")
    }
    assert reported
    assert reported <= possible


@pytest.mark.long
@pytest.mark.parametrize("name", QUICK)
def test_the_simulation_finds_what_is_broken(name: str) -> None:
    """By the right words: a run that fails for another reason proves nothing."""
    outcome = hunt(ALL[name], first_seed=recorded_seeds()[name], budget_s=30.0)
    assert outcome.by in ALL[name].caught_by, outcome


@pytest.mark.parametrize("end", ["exit 130", "kill -TERM $$"])
def test_an_interrupted_hunt_is_not_recorded_as_a_miss(end, tmp_path, monkeypatch) -> None:
    records, worker = tmp_path / "mutants.json", tmp_path / "worker"
    worker.write_text(f"#!/bin/sh\n{end}\n")
    worker.chmod(0o755)
    monkeypatch.setattr("tests.mutants.written.cli.RESULTS", records)
    monkeypatch.setattr(sys, "executable", str(worker))
    with pytest.raises(KeyboardInterrupt):
        main(["--half=sim"])
    assert not records.exists()


def test_an_unknown_topic_is_refused(capsys) -> None:
    with pytest.raises(SystemExit, match="2"):
        main(["--topic=zzz"])
    assert "invalid choice: 'zzz'" in capsys.readouterr().err


def test_the_error_names_the_option_that_excludes_a_named_mutant(capsys) -> None:
    name = "votes-twice"
    with pytest.raises(SystemExit, match="2"):
        main(["--half=power", name])
    assert f"no mutant matches --half=power among {name}\n" in capsys.readouterr().err


@pytest.mark.long
def test_a_broken_member_starts_in_any_directory_and_says_so(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    broken = program("header-revision-lags")
    assert is_kvstore(broken)
    with Cluster(1, tmp_path, program=broken) as cluster:
        cluster.start()
        log = cluster.members[0].log_path.read_text()
    assert "broken on purpose: header-revision-lags" in log
    assert f"{FIRST_CALL}HeaderEncoder.encode" in log


@pytest.mark.long
def test_an_unknown_mutant_is_refused_with_the_known_ones() -> None:
    done = subprocess.run(program("no-such"), capture_output=True, text=True, timeout=60)
    assert done.returncode == 2
    assert "votes-twice" in done.stderr


@pytest.mark.long
def test_a_member_that_is_not_broken_does_not_start_under_a_wrong_name(tmp_path: Path) -> None:
    with Cluster(1, tmp_path, program=program("no-such")) as cluster, pytest.raises(MemberEnded):
        cluster.start()
