"""Without options, a run without faults tells a service from a test that hangs."""

import shlex

import pytest

from tests.harness.chaos import chaos_here

pytestmark = pytest.mark.long
BRIEF = ("--seed=1", "--size=1", "--seconds=1", "--timeout=5", "--steps=fail@1")


def run(directory, script, *options):
    return chaos_here(directory, *BRIEF, *options, "--", "sh", "-c", script)


def test_a_service_passes_and_the_advice_to_kill_it_works(tmp_path):
    script = "while :; do etcdctl put alive 1; sleep 0.1; done"
    code, output = run(tmp_path / "plain", script)
    assert (code, "Valid: the program passed as a service" in output) == (0, True), output
    advice = output.partition("never killed. To test a crash too, add ")[2].split()[0]
    code, output = run(tmp_path / "killed", script, f"--steps=fail@1,{advice}", "--check=true")
    assert (code, "killed by kill-copy" in (tmp_path / "killed/report.html").read_text()) == (
        0,
        True,
    )
    assert "never killed" not in output and "still ran when the check passed" in output


def test_a_test_that_hangs_only_after_a_fault_is_invalid(tmp_path):
    script = "for _ in $(seq 40); do etcdctl put a 1 || sleep 600; sleep 0.1; done"
    code, output = run(tmp_path, script, "--timeout=20")
    assert (code, "Invalid: the program still ran" in output) == (1, True), output
    assert "Without faults, it exits." in output


def test_a_service_that_a_fault_has_silenced_does_not_pass(tmp_path):
    code, output = run(tmp_path, "while etcdctl put a 1; do sleep 0.1; done; sleep 600")
    assert (code, "Unknown: " in output) == (3, True), output


def test_a_service_that_cannot_start_twice_is_not_blamed(tmp_path):
    once = f"etcdctl get a; mkdir {shlex.quote(str(tmp_path / 'pid'))} || exit 1"
    code, output = run(tmp_path / "run", f"{once}; while :; do etcdctl put a 1; sleep 0.1; done")
    assert (code, "must be able to start again" in output) == (3, True), output


def test_a_program_that_exits_gets_no_second_run(tmp_path):
    script = "while etcdctl put a 1; do sleep 0.1; done; until etcdctl put a 1; do :; done"
    code, output = chaos_here(
        tmp_path, "--seed=1", "--size=1", "--faults=fail", "--", "sh", "-c", script
    )
    assert (code, (tmp_path / "control").exists()) == (0, False), output
    assert "never killed. To test a crash too, pass --restartable." in output
    assert 'tests="1" failures="0" errors="0"' in (tmp_path / "report.junit.xml").read_text()


@pytest.mark.parametrize(("end", "failure"), [("exit 1", "program"), ("etcdctl put a 2", "check")])
def test_a_check_that_passes_early_does_not_hide_how_the_program_ends(tmp_path, end, failure):
    checked = shlex.quote(str(tmp_path / "checked"))
    script = f"until test -e {checked}; do etcdctl put a 1; sleep 0.1; done; sleep 1; {end}"
    check = f'--check=test "$(etcdctl get a --print-value-only)" = 1 && touch {checked}'
    code, output = run(tmp_path / "out", script, check, "--timeout=60")
    assert (code, f"Invalid: the {failure}" in output) == (1, True), output
