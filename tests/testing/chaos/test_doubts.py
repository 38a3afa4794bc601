"""A failure of --check names the calls that faults left in doubt, the nearest first."""

import re
from dataclasses import replace

import pytest

from kvstore.api.operations import Action, Operation
from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.records import NS_PER_S, Fault
from kvstore.cluster.recording.run import Change, Exit, Process, Reach, Recording, Role
from kvstore.testing.chaos.doubts import evidence
from kvstore.testing.checks.run import Run
from kvstore.text.words import quoted
from tests.harness.chaos import chaos_here
from tests.testing.checks import kube_recordings as kube

REACH = {"kill-copy": Reach.PROCESSES, "pause-copy": Reach.PROCESSES, "expire-lease": Reach.LEASES}


class Story:
    """Builds a recording in which one thing happens each second."""

    def __init__(self):
        self.now = 0
        self.calls = {"copy 1": [], "copy 2": [], "check": []}
        self.changes, self.faults, self.kills = [], [], []

    def fault(self, name, *targets):
        self.now += NS_PER_S
        self.faults.append(Fault(name, list(targets), self.now, self.now + NS_PER_S, effect=1))

    def call(self, who, method, request, fault):
        if fault:
            self.fault(fault, *[who] * (fault in REACH))
        self.now += NS_PER_S
        call = Call(self.now, self.now + 1000, method, request.key, request=request)
        if fault:
            call.code, call.hits = "UNAVAILABLE", (Hit(self.now, fault),)
        self.calls[who].append(call)
        return call

    def change(self, key, value, lease=0):
        self.changes.append(Change(self.now + 500, len(self.changes) + 2, key, value, lease))
        return self.changes[-1].revision

    def put(self, key, value, fault="", who="copy 1", lease=0):
        request = Operation(Action.PUT, key.encode(), value=quoted(value.encode()), lease=lease)
        call = self.call(who, "Put", request, fault)
        if fault in ("", "lose-answer"):
            call.revision = self.change(request.key, request.value, lease)
        if fault == "kill-copy":
            self.kills.append(self.now + 2000)

    def get(self, key, fault="", who="copy 1"):
        self.call(who, "Range", Operation(Action.GET, key.encode()), fault)

    def told(self, output=""):
        exits = {"copy 1": [Exit(time, "was killed") for time in self.kills]}
        processes = [
            Process(
                name,
                calls,
                (),
                exits.get(name, ()),
                Role.CHECK if name == "check" else Role.PROGRAM,
            )
            for name, calls in self.calls.items()
        ]
        recording = Recording(
            processes=processes,
            changes=self.changes,
            faults=self.faults,
            reach={fault.name: REACH.get(fault.name, Reach.CALLS) for fault in self.faults},
            end=self.now + NS_PER_S,
        )
        return "\n".join(evidence.lines(Run(recording, None), {"copy 1": self.kills}, output))

    def first(self, output=""):
        return self.told(output).split("\n- ")[1]


@pytest.fixture
def story():
    return Story()


def test_a_lost_answer_is_shown_with_its_retry_and_the_final_value(story):
    story.put("balance", "1", "lose-answer")
    story.put("other", "x")
    story.put("balance", "2")
    headline, lost, retry, end = story.first().splitlines()
    assert headline.startswith("lose-answer at 1.0 s: a write took effect, but copy 1 got an error")
    assert '2.00 s  copy 1: Put "balance" = "1"' in lost and "but applied as revision 2" in lost
    assert 'Put "balance" = "2"' in retry
    assert '"balance" was "2" (revision 4)' in end


def test_a_late_retry_that_the_check_has_seen_comes_first(story):
    for number in range(10, 30):
        story.put("meter", str(number), "" if number % 3 else "fail")
    story.put("meter", "24")
    _, failed, _, retry, _ = story.first("meter is 24, expected 29").splitlines()
    assert '"24"' in failed and "hit by fail" in failed
    assert 'Put "meter" = "24"' in retry and "OK" in retry


def test_a_failed_write_is_in_doubt_only_until_it_is_repeated(story):
    story.put("a", "1", "fail")
    assert '"a" had never been written' in story.first()
    story.put("a", "1")
    assert story.told().startswith("No fault left a read or write in doubt")


@pytest.mark.parametrize("guilty", [0, 17, 39])
@pytest.mark.parametrize("output", ["job {} has no result", "missing: ['results/{:03}']"])
def test_the_case_that_the_check_mentions_comes_first_however_old(story, guilty, output):
    for job in range(40):
        story.put(f"done/{job:03}", "yes")
        story.put(f"results/{job:03}", "ok", "kill-copy")
    first = story.first(output.format(guilty))
    assert "between two writes" in first
    assert f'Put "done/{guilty:03}"' in first and f'Put "results/{guilty:03}"' in first
    assert len(story.told().splitlines()) <= 1 + 5 * evidence.MAX_CASES


def test_without_a_mention_the_keys_that_the_check_reads_come_first(story):
    for key in ("beat", "balance", "log"):
        story.put(key, "1", "lose-answer")
        story.put(key, "2")
    story.get("balance", who="check")
    assert '"balance"' in story.first("wrong")


def test_a_rare_kind_of_case_is_shown_beside_a_frequent_one(story):
    for number in range(30):
        story.put("n", str(number), "lose-answer")
    story.get("limit", "fail")
    story.put("limit", "default")
    assert "a read of copy 1 failed, and its next request was a write" in story.told("n is wrong")


def test_a_write_after_a_freeze_is_shown_with_the_write_that_it_replaced(story):
    story.get("n")
    story.fault("pause-copy", "copy 1")
    story.put("n", "7", who="copy 2")
    story.put("n", "1")
    headline, *calls, _ = story.first().splitlines()
    assert "a key that copy 2 had changed meanwhile" in headline
    assert [call.split()[3:5] for call in calls] == [["1:", "Range"], ["2:", "Put"], ["1:", "Put"]]


def test_a_write_after_a_lost_lease_is_in_doubt(story):
    story.put("lock", "", lease=7)
    story.fault("expire-lease")
    story.change(b"lock", None)
    story.put("invoice", "1")
    assert 'copy 1 lost "lock" with its lease at 2.0 s, and then wrote' in story.first()


def test_keys_and_values_stay_on_their_lines_as_text(story):
    story.put("a\x1b[2J\nb", "\x00\r", "lose-answer")
    told = story.told("\x1b[2J")
    assert r'"a\x1b[2J\nb" = "\x00\x0d"' in told
    assert all(line.isprintable() for line in told.split("\n"))


def test_a_controllers_request_is_named_by_its_object():
    calls = [kube.lost(kube.write(2, method="create")), kube.lost(kube.renewal(3, "me"))]
    recording = kube.recording(calls)
    faults = [kube.fault("lose-answer", 1, 4)]
    run = Run(replace(recording, faults=faults, reach={"lose-answer": Reach.CALLS}), None)
    told = "\n".join(evidence.lines(run, {}, ""))
    assert "create /api/v1/namespaces/default/secrets/child" in told and "leases" not in told


@pytest.mark.long
def test_a_failed_check_names_the_write_before_a_kill(tmp_path):
    program = """if True:
        import time
        from kvstore.client import Client
        with Client(timeout_s=60) as etcd:
            while True:
                job = time.monotonic_ns()
                etcd.put(f"done/{job}", "")
                etcd.put(f"results/{job}", "")
                time.sleep(0.1)
    """
    options = ["--seed=2", "--size=1", "--steps=kill-copy@2,kill-copy@6", "--timeout=8"]
    check = "--check=echo no; exit 1"
    code, output = chaos_here(tmp_path, *options, "--service", check, "--", "python", "-c", program)
    assert code == 1, output
    assert re.search(r"- kill-copy program at [\d.]+ s: the program was killed at", output)
    assert re.search(r'program: Put "(done|results)/\d+" = "" on m0 → OK', output)
    assert "Calls that faults left in doubt" in (tmp_path / "report.html").read_text()
    assert output.count("\n  no\n") == 1, "only the check's last try is shown"
