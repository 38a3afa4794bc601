"""The ledger counts what was simulated, and nothing else."""

import subprocess
from pathlib import Path

import pytest

from jepsen import document
from jepsen.simulator import ledger
from jepsen.simulator.cli import main

RUN = ["--jobs=1", "--members=3", "--clients=1", "--chaos=2", "--plain", "--no-files"]


@pytest.mark.medium
def test_each_command_adds_a_line_and_the_document_has_the_sum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    document.DOCUMENT.parent.mkdir(parents=True)
    document.DOCUMENT.write_text(
        "before\n<!-- simulated: begin -->\nold\n<!-- simulated: end -->\nafter\n"
    )
    file = tmp_path / "simulated.tsv"
    assert main([*RUN, "--seeds=2", f"--ledger={file}"]) == 0
    assert main([*RUN, "--seeds=1", "--start=7", f"--ledger={file}"]) == 0
    first, second = ledger.read(file)
    assert (first.kind, first.first_seed, first.seeds, first.findings) == ("faults", 0, 2, 0)
    assert (second.first_seed, second.seeds, second.members) == (7, 1, "3-3")
    printed = capsys.readouterr().out
    virtual_s = sum(
        float(line.split()[0]) for line in printed.splitlines() if " virtual sec" in line
    )
    assert first.virtual_hours + second.virtual_hours == pytest.approx(virtual_s / 3600, abs=0.002)
    text = document.DOCUMENT.read_text()
    assert text.startswith("before\n")
    assert text.endswith("\nafter\n")
    assert "old" not in text
    assert "| Half a minute of faults | 3 | 0.0 | 0 |" in text


def test_virtual_time_is_summed_by_kind() -> None:
    lines = [
        ledger.Line("2026-01-01", "abc", "faults", 0, 100, "1-7", 2.4, 1),
        ledger.Line("2026-01-02", "abc", "days", 0, 10, "3-5", 240.0, 0),
        ledger.Line("2026-01-03", "abc", "days", 10, 2, "3-5", 48.0, 0, 7.0),
    ]
    text = ledger.table(lines)
    assert text.startswith("0.1 cluster-days in short runs under faults, and 12.0 in long runs")
    assert "| Days, mostly calm | 12 | 12.0 | 0 | 7 | abc |" in text


@pytest.mark.medium
def test_no_seed_begins_once_the_budget_is_spent(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main([*RUN, "--seeds=50", "--budget=0.001", "--ledger=ledger.tsv"]) == 0
    assert main([*RUN, "--seeds=2", "--budget=1000", "--ledger=ledger.tsv"]) == 0
    assert [line.seeds for line in ledger.read(tmp_path / "ledger.tsv")] == [1, 2]


@pytest.mark.medium
def test_changed_sources_make_a_commit_dirty_and_changed_results_do_not(tmp_path):
    assert ledger.commit_of(tmp_path) == "unknown"
    results, source = tmp_path / "jepsen/results/simulated.tsv", tmp_path / "jepsen/checks.py"
    results.parent.mkdir(parents=True)
    results.touch()
    source.touch()
    git = ("git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@localhost")
    for arguments in ("init", "-q"), ("add", "."), ("commit", "-qm", "Begin", "--no-gpg-sign"):
        subprocess.run((*git, *arguments), check=True)
    commit = subprocess.check_output((*git, "rev-parse", "--short", "HEAD"), text=True).strip()
    results.write_text("changed")
    assert ledger.commit_of(tmp_path) == commit
    source.write_text("changed")
    assert ledger.commit_of(tmp_path) == f"{commit}-dirty"
