"""``kvstore chaos`` aims at what a program does, and says no more than it knows."""

import html
import itertools
import re
import statistics
import sys

import pytest

from kvstore.nemesis.catalogue import PROGRAM_MIX
from kvstore.testing.chaos import schedule
from tests.harness.chaos import chaos_here, example

QUICK = ("--seed=1", "--size=1", "--fault-seconds=0.3", "--pause-seconds=0.1")


def text_of(report):
    return html.unescape(re.sub(r"<[^>]+>", " ", report.read_text()))


def test_aimed_faults_come_again_while_the_others_take_turns():
    aimed = ["pause-holder", "kill-copy"]
    steps = schedule.steps(1, [*PROGRAM_MIX, *aimed], 2, 1)
    names = [step.name for step in itertools.islice(steps, 15)]
    assert [names[start : start + 2] for start in (1, 6, 11)] == [aimed] * 3
    assert len({name for name in names if name not in aimed}) == 9


def test_faults_on_calls_come_earlier_than_faults_on_members():
    def mean_number(name):
        steps = (schedule.steps(seed, PROGRAM_MIX, 2, 1) for seed in range(100))
        return statistics.mean(next(s.number for s in each if s.name == name) for each in steps)

    on_calls = max(map(mean_number, ("lose-answer", "compact-watch", "expire-lease")))
    assert min(map(mean_number, ("kill", "partition"))) > on_calls + 3


@pytest.mark.long
def test_the_report_points_out_a_write_after_the_lease_and_hides_the_password(tmp_path):
    options = [*QUICK, "--faults=pause-holder", "--user=app:swordfish", "--seconds=120"]
    code, output = chaos_here(tmp_path, *options, *example("invoices", "bug"), 120)
    assert code == 1, output
    assert re.search(
        r"warning write-without-lock: .* after pause-holder copy [12] .* later it wrote", output
    )
    page = text_of(tmp_path / "report.html")
    assert re.search(r"lease [0-9a-f]+ .*expired", page)
    assert "swordfish" not in page


@pytest.mark.long
def test_no_time_is_spent_on_faults_that_a_reader_cannot_feel(tmp_path):
    reader = ("--", "sh", "-c", "while :; do etcdctl get a; sleep 0.1; done")
    code, output = chaos_here(
        tmp_path, *QUICK, "--seconds=12", "--service", "--check=etcdctl get a", *reader
    )
    assert code == 0, output
    progress, _, verdict = output.partition("writing the report")
    for name in ("expire-lease", "silence-watch", "lose-answer"):
        assert name not in progress
        assert name in verdict


@pytest.mark.long
def test_the_verdict_leaves_out_a_fault_that_hit_only_another_copy(tmp_path):
    program = """if True:
        import os, signal, sys, time
        from kvstore.client import Client
        thawed, me = [], os.environ["KVSTORE_COPY"]
        signal.signal(signal.SIGCONT, lambda *_: thawed.append(True))
        os.makedirs(f"{sys.argv[1]}/{me}")
        while len(os.listdir(sys.argv[1])) < 2:  # the first call lets the fault begin
            time.sleep(0.05)
        with Client(timeout_s=60) as etcd:
            while not etcd.value("thawed"):
                time.sleep(0.1)
                if thawed:
                    etcd.put("thawed", me)
            sys.exit(etcd.value("thawed") != me)
    """
    options = [*QUICK, "--copies=2", "--faults=pause-copy", "--steps=pause-copy@1"]
    command = (sys.executable, "-c", program, tmp_path / "started")
    code, output = chaos_here(tmp_path, *options, "--", *command)
    assert code == 1, output
    assert "exited with code 1. No fault had touched it, of 1 that took effect." in output
