"""A mix of chaos on real processes: it breaks things, proves that it did, and judges."""

import shlex
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import pytest

from jepsen import history
from jepsen.cli.arguments import parser
from jepsen.cli.server_command import summary
from jepsen.history import CallCount, CallError, Op, Outcome
from jepsen.report import counter_example
from jepsen.runner import HISTORY, Plan, run
from jepsen.verdict import Finding
from jepsen.workloads import WORKLOADS
from kvstore.cluster.recording.records import Fault, Sample, Validity
from kvstore.nemesis.catalogue import SERVER_MIX
from tests.harness.chaos import jepsen_here
from tests.harness.etcd_programs import etcd_binary
from tests.harness.process_groups import end
from tests.jepsen.rounds import mix, senders


@pytest.mark.long
def test_under_all_faults_and_all_workloads_every_promise_is_kept(tmp_path: Path) -> None:
    """JEP-12: every fault that happened had an effect, and each workload was judged."""
    with (tmp_path / "output").open("wb") as output:
        command = (sys.executable, "-m", "tests.jepsen.rounds.mix", str(tmp_path))
        process = subprocess.Popen(command, stdout=output, stderr=output, start_new_session=True)
        try:
            while process.poll() is None:
                silent_s = time.time() - (tmp_path / "output").stat().st_mtime
                assert silent_s < mix.STALL_S, (tmp_path / "output").read_text()
                time.sleep(1.0)
        finally:
            end(process)
    assert process.returncode == 0, (tmp_path / "output").read_text()
    result, said = mix.read(tmp_path)
    assert result.validity is Validity.VALID, summary(result) + "\n".join(said)

    faults = [record for record in result.records if isinstance(record, Fault)]
    kinds = {fault.name for fault in faults}
    assert kinds | set(result.left_out) == set(SERVER_MIX)
    assert len(said) >= len(faults) + len(result.left_out)

    ops = [record for record in result.records if isinstance(record, Op)]
    assert {op.workload for op in ops if op.outcome is Outcome.OK} == set(WORKLOADS)
    for op in {(op.workload, op.f, op.outcome): op for op in ops}.values():
        assert "wrong answer" in counter_example.draw(Finding("any kind", "", [op]))
    judged = {verdict.checker for verdict in result.verdicts}
    assert judged >= {"recovery", "hashes", "logs", "worth", "monotonic", "durability"}
    assert judged >= set(WORKLOADS) - {"register"} | {"linearizable", "revisions"}
    read = list(history.read(tmp_path / "run" / HISTORY))
    assert Counter(map(type, read)) == Counter(map(type, result.records))
    assert {type(record) for record in read} == {Op, Fault, Sample, CallCount, CallError}
    assert {record.rpc for record in read if isinstance(record, CallCount)} <= {*senders.SENT}


@pytest.mark.long
def test_the_lock_and_election_services_of_etcd_are_blamed_only_for_a_win_without_a_key(tmp_path):
    plan = Plan(
        seed=1,
        workloads=("lock-service", "election"),
        faults=("pause", "kill-leader", "slow-links"),
        in_order=True,
        fault_s=2.0,
        pause_s=2.0,
        program=(etcd_binary("etcd"),),
        directory=tmp_path,
    )
    result = run(plan)
    valid = {verdict.checker for verdict in result.verdicts if verdict.validity is Validity.VALID}
    assert "lock-service" in valid, summary(result)
    [election] = [verdict for verdict in result.verdicts if verdict.checker == "election"]
    found = {(finding.kind, finding.wrong.f) for finding in election.findings}
    assert election.checked
    assert found <= {("granted after its lease ended", "campaign")}, summary(result)


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["chaos", "--faults", "earthquake"], "is not one of"),
        (["chaos", "--workloads", "dreams"], "is not one of"),
        (["chaos", "--workloads", "users"], "needs --user"),
        (["chaos", "--size", "12"], "12 is not 1 to 9"),
        (["chaos", "--rate", "0"], "0 is not greater than 0"),
        (["chaos", "--seconds=-5"], "'-5' is not a duration"),
        (["chaos", "--binary", "/nowhere/etcd"], "there is no program /nowhere/etcd"),
        (["sim", "--seeds", "0"], "0 is not at least 1"),
        (["power", "--cuts", "0"], "0 is not at least 1"),
        (["sim", "--members", "9"], "9 is not 0 to 7"),
        (["chaos", "--faults="], "names none"),
        (["chaos", "--workloads=,"], "names none"),
        (["chaos", "--flags='"], "No closing quotation"),
        (["sim", "--transactors=5"], "5 is not -1 to 2"),
        (["sim", "--watchers=9"], "9 is not -1 to 4"),
        (["sim", "--jobs=0"], "0 is not at least 1"),
        (["sim", "--chaos=-5"], "'-5' is not a duration"),
        (["sim", "--budget=inf"], "'inf' is not a duration"),
        (["chaos", "--size=1", "--binary=/bin/ls"], "the cluster did not start: m0 ended with"),
        (["chaos", "--size=1", "--flags=--nonsense"], "the cluster did not start: m0 ended with"),
    ],
)
def test_wrong_options_are_refused_in_a_line(
    arguments: list[str],
    told: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert jepsen_here(*arguments) == 2
    errors = capfd.readouterr().err
    assert told in errors
    assert "Traceback" not in errors
    if "did not start" not in told:
        assert not list(tmp_path.iterdir()), "a folder is left for nothing"


@pytest.mark.long
def test_a_file_that_is_no_program_is_told_in_a_line(tmp_path: Path) -> None:
    program = tmp_path / "server"
    program.write_text("no program")
    program.chmod(0o755)
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "jepsen",
            "chaos",
            f"--binary={program}",
            f"--out={tmp_path / 'run'}",
        ],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 2
    assert "the cluster did not start: [Errno 8] Exec format error" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.long
def test_a_run_says_how_to_judge_it_again(tmp_path: Path) -> None:
    words = ["--faults=kill", "--workloads=register", "--seconds=2"]
    done = subprocess.run(
        [sys.executable, "-m", "jepsen", "chaos", "--size=1", *words, f"--out={tmp_path}"],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode != 1, done.stdout + done.stderr
    assert f"judge again: {shlex.quote(sys.executable)} -m jepsen check {tmp_path}\n" in done.stdout


def test_the_help_says_what_each_line_of_the_summary_means() -> None:
    verdicts = {validity.value for validity in Validity}
    told = parser().format_help()
    for word in (
        *verdicts,
        "checked",
        "recovery",
        "hashes",
        "logs",
        "faults",
        "worth",
        "monotonic",
    ):
        assert f"  {word} " in told
