"""A run is valid only if the program has exited with 0, or is a declared service."""

import shlex

import pytest

from kvstore.api.operations import Action, Operation, Pair, Span
from kvstore.cluster.recording.calls import Call, Watch
from kvstore.cluster.recording.records import NS_PER_S
from kvstore.cluster.recording.run import Change, Line, Process, Recording
from kvstore.testing.chaos import stalls
from tests.harness.chaos import chaos_here

BRIEF = ("--seed=1", "--size=1", "--seconds=1", "--timeout=5", "--steps=fail@1")
WRITER = "while :; do etcdctl put steps/$((n+=1)) done; sleep 0.1; done"


def run(directory, script, *options):
    return chaos_here(directory, *BRIEF, *options, "--", "sh", "-c", script)


def advised(output, purpose):
    return shlex.split(output.partition(f"{purpose}: kvstore chaos ")[2].partition("\n")[0])


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ["--check=true"], ["--loop"]])
def test_a_program_that_still_works_is_neither_valid_nor_hung(tmp_path, options):
    code, output = run(tmp_path, WRITER, *options)
    assert (code, "Unknown: nothing failed, but the program still ran" in output) == (3, True), (
        output
    )
    assert "--timeout=300" in advised(output, "If it needs more time")
    assert "--service" in advised(output, "If it is a service")
    assert not (tmp_path / "control").exists()


@pytest.mark.long
def test_the_advice_for_a_service_and_the_advice_to_kill_it_work(tmp_path):
    _, output = run(tmp_path / "plain", WRITER)
    code, output = chaos_here(tmp_path / "service", *advised(output, "If it is a service"))
    assert (code, "Valid: the program passed as a service" in output) == (0, True), output
    advice = output.partition("never killed. To test a crash too, add ")[2].split()[0]
    options = (f"--steps=fail@1,{advice}", "--service", "--check=true")
    code, output = run(tmp_path / "killed", WRITER, *options)
    assert (code, "never killed" in output) == (0, False), output
    assert "killed by kill-copy" in (tmp_path / "killed/report.html").read_text()


@pytest.mark.long
def test_a_test_that_hangs_only_after_a_fault_is_invalid(tmp_path):
    script = "for n in $(seq 40); do etcdctl put a $n || sleep 600; sleep 0.1; done"
    code, output = run(tmp_path, script, "--timeout=20")
    assert (code, "Invalid: the program still ran" in output) == (1, True), output
    assert "Without faults, it exits." in output


@pytest.mark.long
def test_a_pause_that_the_program_also_makes_without_faults_is_no_hang(tmp_path):
    delayed = "for n in $(seq 20); do etcdctl put a $n || d=4; sleep 0.1; done; sleep ${d:-0}"
    code, output = run(tmp_path, f"{delayed}; sleep 8", "--timeout=9")
    assert (code, "If it needs more time" in output) == (3, True), output


@pytest.mark.long
def test_a_service_that_a_fault_has_silenced_does_not_pass(tmp_path):
    script = "while etcdctl put a 1; do sleep 0.1; done; sleep 600"
    code, output = run(tmp_path, script, "--service")
    assert (code, "neither exited nor made a successful call" in output) == (3, True), output


@pytest.mark.long
def test_a_stalled_program_that_cannot_start_twice_is_not_blamed(tmp_path):
    once = f"etcdctl get a; mkdir {shlex.quote(str(tmp_path / 'pid'))} || exit 1"
    code, output = run(tmp_path / "run", f"{once}; while :; do etcdctl get a; sleep 0.1; done")
    assert (code, "must be able to start again" in output) == (3, True), output


@pytest.mark.long
@pytest.mark.parametrize(("end", "failure"), [("exit 1", "program"), ("etcdctl put a 2", "check")])
def test_a_check_judges_the_end_of_a_job(tmp_path, end, failure):
    script = f"while etcdctl put a 1; do sleep 0.1; done; sleep 6; {end}"
    check = '--check=test "$(etcdctl get a --print-value-only)" = 1'
    code, output = run(tmp_path, script, check, "--timeout=60")
    assert (code, f"Invalid: the {failure}" in output) == (1, True), output


def read(second, value):
    found = Operation(Action.GET, b"a", count=1, pairs=[Pair(b"a", value, 2)])
    return Call(second * NS_PER_S, second * NS_PER_S, "Range", request=found)


def ticks(make):
    return [make(second) for second in range(1, 10)]


WATCHER = Process("program", [Call(0, 0, "Watch", watches=[Watch(Span(b"a"), 0)])])


@pytest.mark.parametrize(
    ("process", "changes", "stall_s"),
    [
        (Process("program", ticks(lambda s: read(s, "same"))), [], 9),
        (Process("program", ticks(lambda s: read(s, str(s)))), [], 1),
        (Process("program", output=ticks(lambda s: Line(s * NS_PER_S, "retrying"))), [], 9),
        (Process("program", output=ticks(lambda s: Line(s * NS_PER_S, f"step {s}"))), [], 1),
        (WATCHER, ticks(lambda s: Change(s * NS_PER_S, s, b"a", str(s))), 1),
        (WATCHER, ticks(lambda s: Change(s * NS_PER_S, s, b"b", str(s))), 10),
    ],
)
def test_only_something_new_is_progress(process, changes, stall_s):
    recording = Recording(processes=[process], changes=changes, end=10 * NS_PER_S)
    assert stalls.final_s(recording) == stall_s
