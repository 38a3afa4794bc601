"""An interrupted ``kvstore chaos`` keeps its results, in each phase, and leaves no process."""

import os
import signal
import sys
from xml.etree import ElementTree

import pytest

from kvstore.nemesis import interrupts
from kvstore.testing import wait_until
from kvstore.testing.report import junit
from tests.harness.chaos import HANG_S, start
from tests.jepsen.small_runs import SERVICE, SMALL, leaked_processes, marked


def interrupted(directory, cue, *words):
    """Send SIGTERM twice to the process group at a line of output, as `timeout` may do.

    Return the remaining output, and the JUnit file's results as tag -> text.
    """
    with start(directory, *words, process_group=0, **marked(directory)) as process:
        try:
            assert any(cue in line for line in process.stdout)
            for _ in range(2):
                os.killpg(process.pid, signal.SIGTERM)
            output = process.stdout.read()
            process.wait(HANG_S)
        finally:
            process.kill()
    assert (process.returncode, "Traceback" in output) == (128 + signal.SIGTERM, False), output
    assert "\nrepeat: " in output
    assert (directory / "report.html").exists()
    wait_until(lambda: not leaked_processes(directory), 30, "no process is left")
    cases = ElementTree.parse(directory / junit.FILE_NAME).iter("testcase")
    return output, {result.tag: result.text for case in cases for result in case}


def test_a_signal_ends_only_a_wait_and_only_once():
    with interrupts.handling():
        with interrupts.raising():
            with pytest.raises(interrupts.Interrupted):
                signal.raise_signal(signal.SIGTERM)
            signal.raise_signal(signal.SIGINT)
        with pytest.raises(interrupts.Interrupted), interrupts.raising():
            pytest.fail("no wait begins after a signal")
        assert interrupts.received() is signal.SIGTERM
    assert interrupts.received() is None


def test_after_a_signal_the_cleanup_waits_for_the_results():
    events = []
    with interrupts.handling():
        with interrupts.postponable() as stack:
            stack.callback(events.append, "cleanup")
            signal.raise_signal(signal.SIGTERM)
        events.append("report")
        interrupts.clean_up()
    assert events == ["report", "cleanup"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("cue", "options"),
    [
        ("starting the cluster", []),
        ("setting up", ["--setup=sleep 600", "--timeout=600"]),
        ("waiting for the program to exit", ["--compare"]),
        ("checking", ["--steps=pause@1", "--service", "--check=false"]),
        ("control run without faults", ["--steps=pause@1", "--seconds=1", "--timeout=8"]),
    ],
)
def test_an_interrupted_program_is_unknown(tmp_path, cue, options):
    output, results = interrupted(tmp_path, cue, *SMALL, *options, *SERVICE)
    assert "Unknown: the run was interrupted" in output
    assert list(results) == ["error"]
    assert (tmp_path / "recording.jsonl").exists()


@pytest.mark.long
def test_the_calls_and_the_fault_in_force_are_kept_without_the_password(tmp_path):
    options = ["--size=1", "--faults=pause-copy", "--fault-seconds=600", "--user=app:secret"]
    output, results = interrupted(tmp_path, "pause-copy program", *options, *SERVICE)
    assert "--steps=pause-copy@1" in output
    assert '"key":"alive"' in (tmp_path / "recording.jsonl").read_text()
    assert "app:PASSWORD" in results["error"]
    assert "secret" not in (tmp_path / junit.FILE_NAME).read_text()


@pytest.mark.long
def test_the_results_are_kept_if_the_signal_has_ended_the_reader_of_the_output(tmp_path):
    with start(tmp_path, *SMALL, *SERVICE) as process:
        assert any("injecting faults" in line for line in process.stdout)
        process.stdout.close()
        process.terminate()
        assert process.wait(HANG_S) == 128 + signal.SIGTERM
    assert (tmp_path / "report.html").exists()


@pytest.mark.long
def test_a_failure_outlasts_an_interrupt_of_its_shrinking(tmp_path):
    script = "while ! etcdctl alarm list | grep NOSPACE; do sleep 0.1; done; exit 1"
    options = ["--size=1", "--faults=nospace", "--shrink", "--", "sh", "-c", script]
    output, results = interrupted(tmp_path, "shrinking, run 1", *options)
    assert "Invalid: the program exited with code 1" in output
    assert list(results) == ["failure"]
    assert "Shrinking was interrupted" in results["failure"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("cue", "options"),
    [
        ("running episodes", []),
        ("starting the cluster", ["--workloads=register"]),
        ("pause m0", ["--workloads=register", "--faults=pause", "--fault-seconds=600"]),
    ],
)
def test_an_interrupted_server_test_is_unknown(tmp_path, cue, options):
    output, results = interrupted(tmp_path, cue, "--size=1", *options)
    assert "(it was interrupted by SIGTERM" in output and "\nUNKNOWN\n" in output
    assert list(results) == ["error"]


@pytest.mark.long
def test_a_crash_of_the_server_outlasts_an_interrupt(tmp_path):
    server = tmp_path / "server"
    server.write_text(
        f'#!/bin/sh\necho "panic: planted" >&2\nexec {sys.executable} -m kvstore server "$@"\n'
    )
    server.chmod(0o755)
    options = ["--size=1", f"--binary={server}", "--workloads=register", "--faults=pause"]
    output, results = interrupted(tmp_path / "run", "pause m0", *options)
    assert "\nINVALID\n" in output
    assert "planted" in results["failure"]
