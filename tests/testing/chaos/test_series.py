"""Each kind of call meets a fault, and no fault hides the damage of another."""

import re
import shlex
import sys

import pytest

from kvstore.cli.chaos import program_options
from tests.harness.chaos import chaos_here

pytestmark = pytest.mark.long
ON_CALLS = ("--seed=1", "--size=1", "--faults=fail,lose-answer", "--fault-seconds=0.3")
START = """
import os, sys, time
from kvstore.client import Client, ClientError
etcd = Client(timeout_s=2)

def retry(call, *args, on_error=lambda: None):
    while True:
        try:
            return call(*args)
        except ClientError:
            on_error()
            time.sleep(0.1)

def work(**options):
    for step in range(40):
        retry(etcd.put, f"progress/{step}", "done", **options)
        time.sleep(0.05)
"""


def run(directory, program, *options):
    command = ("--", sys.executable, "-c", START + program)
    return chaos_here(directory, *(options or ON_CALLS), *command)


def test_a_lost_claim_is_found_although_any_later_error_repairs_it(tmp_path):
    program = """
mine = retry(etcd.compare_and_swap, "shards/7", None, "me")
def reload():
    global mine
    mine = retry(etcd.value, "shards/7") == "me"
work(on_error=reload)
assert mine, "shards/7 is claimed, but nobody works on it"
"""
    code, output = run(tmp_path / "first", program)
    assert (code, "run 2, on a new cluster" in output) == (1, True), output
    writes = output.partition('The output names "shards/7".')[2].splitlines()[1:3]
    assert "but applied as revision 2, hit by lose-answer" in writes[0]
    assert "the compare failed" in writes[1]
    repeat = shlex.split(output.partition("repeat: kvstore chaos ")[2])
    assert re.fullmatch(r"--steps=lose-answer@call-\w{6}-1", repeat[1])
    assert chaos_here(tmp_path / "again", *repeat)[0] == 1


@pytest.mark.parametrize(
    "end",
    [
        'assert retry(etcd.delete, "progress/0").deleted, "it was gone"',
        'try: found = etcd.value("progress/0")\nexcept ClientError: sys.exit("it was gone")',
    ],
)
def test_the_last_call_is_hit_even_if_the_library_retries_it(tmp_path, end):
    code, output = run(tmp_path, f"work()\n{end}")
    assert (code, "it was gone" in output) == (1, True), output


def test_the_cause_is_shown_among_many_writes_and_failed_reads(tmp_path):
    program = """
for _ in range(20):
    retry(etcd.update, "count", lambda old: str(int(old or 0) + 1))
assert retry(etcd.value, "count") == "20", "count is wrong"
"""
    code, output = run(tmp_path, program)
    rows = output.partition('The output names "count".')[2].partition("report: ")[0]
    assert (code, "but applied as revision" in rows) == (1, True), output
    assert rows.count("\n") <= 8


def test_a_program_that_gives_up_at_its_first_call_passes_and_a_miss_is_named(tmp_path):
    program = """
assert etcd.compare_and_swap("started", None, "yes")
work()
if not os.path.exists(once := sys.argv[1]):
    open(once, "w")
    try:
        etcd.put("greeting", "only in one run")
    except ClientError:
        pass
"""
    command = ("--", sys.executable, "-c", START + program, tmp_path / "once")
    only_aimed = "--pause-seconds=300"  # a timed fault could take the greeting first
    code, output = chaos_here(tmp_path / "out", *ON_CALLS, only_aimed, *command)
    assert (code, output.count("and so gave up at its start")) == (0, 2), output
    assert 'It made 3 kinds of calls, and faults hit 2. Not hit: Put "greeting" (lose' in output


def test_a_program_that_exits_at_a_later_call_is_blamed(tmp_path):
    code, output = run(tmp_path, 'retry(etcd.put, "a", "1"); etcd.put("b", "2"); work()')
    assert (code, "Invalid: the program exited with code 1" in output) == (1, True), output
    assert "Calls that faults left in doubt" in output or "The output names" in output


def test_the_calls_before_ready_are_spared_and_named(tmp_path):
    program = 'etcd.put("a", "1"); etcd.put("ready", "2"); time.sleep(3); work()'
    code, output = run(tmp_path, program, *ON_CALLS, "--ready=etcdctl get ready | grep 2")
    assert code == 0, output
    assert 'faults hit 1. Not hit: Put "a" (fail, lose-answer); Put "ready"' in output


def test_a_program_that_cannot_start_twice_is_not_blamed(tmp_path):
    program = f"""
retry(etcd.compare_and_swap, "a", None, "1")
work()
os.mkdir({str(tmp_path / "result")!r})
"""
    code, output = run(tmp_path / "out", program)
    assert (code, "must be able to start again" in output) == (3, True), output


@pytest.mark.parametrize(
    ("claim", "code"),
    [
        ('assert etcd.compare_and_swap("owner", None, "me")', 0),
        ('mine = retry(etcd.compare_and_swap, "owner", None, "me")', 1),
    ],
)
def test_the_start_of_a_service_is_hit_and_it_may_exit_there(tmp_path, monkeypatch, claim, code):
    monkeypatch.setattr(program_options, "SECONDS", 3)
    program = f"""
mine = True
etcd.value("config")
{claim}
retry(etcd.put, "serves", str(mine))
while True:
    work()
"""
    check = "--check=etcdctl get serves | grep True"
    options = (*ON_CALLS, "--service", check)
    got, output = run(tmp_path, program, *options)
    assert (got, "run 2, on a new cluster" in output) == (code, True), output
    assert code or "It made 4 kinds of calls, and faults hit 4." in output, output


def test_a_lease_is_expired_in_a_run_of_its_own(tmp_path):
    program = """
def register():
    retry(lambda: etcd.put("services/a", "up", lease=etcd.lease(ttl=30)))
register()
for _ in range(4):
    work(on_error=register)
assert retry(etcd.value, "services/a"), "it is not registered"
"""
    options = ("--seed=2", "--size=1", "--faults=expire-lease,lose-answer", "--fault-seconds=0.3")
    code, output = run(tmp_path, program, *options)
    assert (code, "it is not registered" in output) == (1, True), output
