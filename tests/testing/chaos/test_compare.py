"""``kvstore chaos --compare`` judges a program by the keys that it leaves."""

import re

import pytest

from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.records import Fault
from kvstore.cluster.recording.run import Process, Reach, Recording
from kvstore.nemesis.catalogue import FOR_CONTROLLERS
from kvstore.nemesis.steps import Step
from kvstore.testing.chaos.outcome import Outcome, judge
from kvstore.testing.chaos.plan import Plan
from tests.harness.chaos import chaos_here

QUICK = ("--compare", "--seed=1", "--size=1", "--fault-seconds=1", "--pause-seconds=0.1")
DEPOSIT = "old=$(etcdctl get balance --print-value-only) && etcdctl put balance $((old + 1))"


def times(number, step):
    return f"for n in $(seq {number}); do until {step}; do sleep 0.05; done; sleep 0.1; done"


def steps(fault):
    """Enough of them that a write is hit, however slow the machine is."""
    return f"--steps={','.join(f'{fault}@{number}' for number in range(1, 9))}"


def run(tmp_path, *options, script):
    return chaos_here(tmp_path, *QUICK, *options, "--", "sh", "-c", script)


@pytest.mark.long
def test_a_deposit_that_was_made_twice_is_found_with_its_request(tmp_path):
    code, output = run(tmp_path, steps("lose-answer"), script=times(15, DEPOSIT))
    assert code == 1, output
    finding = r'error different: The key "balance" is "\d+" instead of "15"\. At [\d.]+ s, Put '
    assert re.search(rf"{finding}.* but was applied, after lose-answer at", output), output
    assert "Invalid: 1 key differs from the runs without faults." in output
    assert "--patience" not in output
    assert 'id="different"' in (tmp_path / "report.html").read_text()
    assert (tmp_path / "reference-2/program.log").exists()


@pytest.mark.long
def test_a_write_that_is_not_repeated_is_missing(tmp_path):
    script = times(15, "etcdctl put jobs/$n done || true")
    code, output = run(tmp_path, steps("fail"), script=script)
    finding = (
        r'error missing: The key "(jobs/\d+)" is missing\. At [\d.]+ s, Put "\1" .* after fail'
    )
    assert (code, bool(re.search(finding, output))) == (1, True), output


@pytest.mark.long
def test_writes_that_are_safe_to_repeat_pass_and_random_values_are_named(tmp_path):
    script = times(15, "etcdctl put jobs/$n done && etcdctl put process $$")
    code, output = run(tmp_path, steps("lose-answer"), script=script)
    assert code == 0, output
    assert "Compared 16 keys" in output
    assert "Not compared, since it is random: process." in output


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "script", "sentence"),
    [
        ((), "echo >>runs; etcdctl put run/$(wc -l <runs) a", "have ended differently"),
        ((), "etcdctl put process $$", "nothing to compare: every value differs"),
        (
            (),
            "etcdctl put a 1; etcdctl del a",
            "nothing to compare: no key without a lease is left",
        ),
        (("--load=etcdctl put a 1",), "etcdctl get a", "nothing to compare, as it wrote nothing"),
        ((), "etcdctl put a 1; sleep 99", "--compare needs one that exits"),
        (("--load=sleep 99",), "etcdctl put a 1; sleep 99", "--compare needs one that ends"),
        (
            ("--load=true", "--patience=5"),
            times(9999, "etcdctl put beat $n"),
            'the key "beat" still changed',
        ),
    ],
    ids=["disagree", "random", "empty", "reader", "endless program", "endless load", "restless"],
)
def test_references_that_teach_nothing_make_the_run_unknown(
    tmp_path, monkeypatch, options, script, sentence
):
    monkeypatch.chdir(tmp_path)
    # Only a run that is meant to reach its time limit gets a short one.
    timeout = f"--timeout={10 if '99' in script else 120}"
    code, output = run(tmp_path / "out", "--seconds=1", timeout, *options, script=script)
    assert (code, sentence in output) == (3, True), output
    assert "injecting faults" not in output


@pytest.mark.long
def test_a_program_that_fails_without_faults_is_invalid(tmp_path):
    code, output = run(tmp_path, script="etcdctl put a 1; echo broken; exit 7")
    assert (code, "exited with code 7 before any fault" in output) == (1, True), output
    assert f"its logs are in {tmp_path / 'reference-1'}" in output


@pytest.mark.long
def test_a_service_that_takes_its_last_step_late_is_not_blamed(tmp_path, monkeypatch):
    # The step comes after 7 s of quiet. The first two references leave it out, as they end after 5.
    late = "echo >>runs; (sleep 7; [ $(wc -l <runs) -gt 2 ] && etcdctl put late 1) &"
    script = f"etcdctl put a 1; {late} while :; do etcdctl get a; sleep 0.1; done"
    options = ("--service", "--load=true", "--steps=delay@1", "--fault-seconds=6", "--patience=12")
    monkeypatch.chdir(tmp_path)
    code, output = run(tmp_path / "out", *options, script=script)
    assert (code, "reference 4, without faults" in output) == (0, True), output


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ("--compare --loop", "does not work with --loop"),
        ("--compare --faults=rollback", "loses writes on purpose"),
        ("--compare --kubernetes", "--apply a sample of its custom resource"),
        ("--ignore=a", "works only with --compare"),
    ],
)
def test_options_that_cannot_be_compared_are_refused(tmp_path, options, sentence):
    code, output = chaos_here(tmp_path, *options.split(), "--", "true")
    assert (code, sentence in output) == (2, True), output


@pytest.mark.parametrize(("effect", "validity"), [(0, "unknown"), (1, "valid")])
def test_a_controller_passes_only_if_the_last_fault_has_hit_a_write(tmp_path, effect, validity):
    hit = Call(0, 1, "create", b"/api/v1/namespaces/default/secrets/a", hits=(Hit(0, "delay"),))
    faults = [Fault("delay", [], 0, 1, effect=1), Fault("fail-write", [], 2, 3, effect=effect)]
    recording = Recording(
        processes=[Process("program", [hit])],
        faults=faults,
        reach={fault.name: Reach.CALLS for fault in faults},
    )
    outcome = Outcome(FOR_CONTROLLERS, recording, steps=[(Step(1, f.name), f) for f in faults])
    numbers = ("copies", "patience_s", "seed", "seconds", "fault_s", "pause_s", "timeout_s", "size")
    others = {
        "command": (),
        "check": "",
        "loop": False,
        "faults": (),
        "steps": None,
        "user": "",
        "cluster": {},
    }
    plan = Plan(
        **dict.fromkeys(numbers, 1) | others,
        load="./load.sh",
        compare=True,
        kubernetes=True,
        directory=tmp_path,
    )
    verdict, sentence = judge(plan, outcome)
    assert (verdict.validity, "let --load keep changing" in sentence) == (validity, not effect)
