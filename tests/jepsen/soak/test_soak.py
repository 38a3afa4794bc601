"""A soak run goes on until time is up, and ends at the first finding with what repeats it."""

import subprocess
import sys
import time
from itertools import islice
from pathlib import Path

import pytest

from jepsen.soak.cli import soak
from jepsen.soak.rounds import CUTS, MAX_CUTS, SIZES, Ended, Round, rounds, run_round
from kvstore.cluster.processes.launch import wait_until
from kvstore.nemesis.catalogue import SERVER_MIX


def round_(directory: Path, seed: int, program: str) -> Round:
    command = (sys.executable, "-c", program)
    return Round("chaos", seed, command, directory / str(seed), 5.0)


def never() -> float:
    return time.monotonic() + 1e6


@pytest.mark.long
def test_it_ends_at_the_first_finding_and_says_how_to_repeat_it(tmp_path: Path) -> None:
    plan = [
        round_(tmp_path, 1, "print('fine')"),
        round_(tmp_path, 2, "raise SystemExit(3)"),
        round_(tmp_path, 3, "print('lost write'); raise SystemExit(1)"),
        round_(tmp_path, 4, "print('never reached')"),
    ]
    last_line: list[str] = []
    assert soak(plan, never(), tmp_path, last_line.append) == 1
    text = "\n".join(last_line)
    assert f"repeat it: {plan[2].command_line}" in text
    assert "lost write" in text
    assert not plan[3].directory.exists()
    assert "1 invalid, 1 unknown, 1 valid" in (tmp_path / "summary.txt").read_text()


@pytest.mark.long
def test_only_a_round_that_was_judged_valid_says_that_nothing_was_found(tmp_path: Path) -> None:
    unknown = round_(tmp_path, 1, "raise SystemExit(3)")
    valid = round_(tmp_path, 2, "print('fine')")
    assert soak([unknown], never(), tmp_path, lambda line: None) == 3
    assert soak([unknown, valid], never(), tmp_path, lambda line: None) == 0


@pytest.mark.long
def test_a_round_that_crashes_is_a_finding(tmp_path: Path) -> None:
    assert run_round(round_(tmp_path, 1, "raise OSError")).ended is Ended.BROKEN
    assert run_round(round_(tmp_path, 2, "import os; os.abort()")).ended is Ended.BROKEN
    assert soak([round_(tmp_path, 3, "{}[0]")], never(), tmp_path, lambda line: None) == 1


@pytest.mark.long
def test_a_round_leaves_no_process_behind(tmp_path: Path) -> None:
    """Members of a run that crashed would disturb all that come later."""
    start = "import subprocess; print(subprocess.Popen(['sleep', '1000']).pid)"
    done = run_round(round_(tmp_path, 1, f"{start}; raise SystemExit(1)"))
    pid = int((done.round.directory / "output.txt").read_text().split()[-1])
    wait_until(lambda: ended(pid), 30, "the process that it started is gone")


def ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return True


@pytest.mark.long
def test_it_ends_when_time_is_up(tmp_path: Path) -> None:
    plan = rounds(1, ("kill",), tmp_path, 1.0, power=False)
    assert soak(plan, time.monotonic(), tmp_path, lambda line: None) == 3
    assert list(tmp_path.iterdir()) == []


def test_rounds_alternate_sizes_mixes_and_kinds_and_never_a_seed(tmp_path: Path) -> None:
    faults = tuple(SERVER_MIX)
    made = list(islice(rounds(5, faults, tmp_path, 60.0, power=True), 500))
    assert made == list(islice(rounds(5, faults, tmp_path, 60.0, power=True), 500))
    chaos = [result for result in made if result.kind == "chaos"]
    assert {f"--size={size}" for size in SIZES} == {result.command[5] for result in chaos}
    mixes = [result.command[-1].removeprefix("--faults=").split(",") for result in chaos]
    assert {len(mix) == len(faults) for mix in mixes} == {True, False}
    assert {fault for mix in mixes for fault in mix} == set(faults)
    assert sum(result.amount for result in made if result.kind == "power") == MAX_CUTS
    assert MAX_CUTS % CUTS == 0
    assert len({result.command_line for result in made}) == len(made)
    assert not [t for t in islice(rounds(5, faults, tmp_path, 60.0, power=False), 50)
                if t.kind == "power"]  # fmt: skip


@pytest.mark.long
def test_a_short_soak_run_writes_a_report_and_a_summary(tmp_path: Path) -> None:
    """The real thing, with one short round. It goes on until the clients have completed the
    operations that a verdict needs."""
    words = ["soak", "--seed=6", "--minutes=0.01", "--chaos-seconds=2", f"--out={tmp_path}"]
    done = subprocess.run(
        [sys.executable, "-m", "jepsen", *words],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "--seed=6" in (tmp_path / "summary.txt").read_text()
    report = (tmp_path / "chaos-6-3" / "report.html").read_text()
    assert "--seed=6" in report
    assert "<dt>server</dt><dd>etcd Version: " in report


@pytest.mark.long
@pytest.mark.parametrize("words", [["--minutes", "soon"], ["--chaos-seconds", "-"]])
def test_bad_options_are_refused(words: list[str]) -> None:
    command = [sys.executable, "-m", "jepsen", "soak", *words]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 2
    assert words[0] in done.stderr
