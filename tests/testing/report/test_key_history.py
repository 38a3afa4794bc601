"""Events and calls together say who wrote a key, who held a lock, and who wrote too late."""

import pytest

from kvstore.testing.report.key_history import UNKNOWN, KeyHistory
from kvstore.testing.report.program_run import Call, Change, Exit, Process


class Run:
    """Two processes, "a" with lease 0xa and "b" with lease 0xb. Each step takes a second."""

    def __init__(self):
        self.calls = {who: [Call(0, 0, "LeaseGrant", lease=int(who, 16))] for who in "ab"}
        self.exits, self.changes = [], []

    @property
    def now(self):
        return (len(self.changes) + 1) * 10**9

    def change(self, key, value, lease=0, who=""):
        now, revision = self.now, len(self.changes) + 2
        self.changes.append(Change(now, revision, key, value, lease))
        if who:
            self.calls[who].append(Call(now, now, "Txn", key, revision=revision))

    def queue_up(self):
        self.change(b"job/a", '""', 0xA, "a")
        self.change(b"job/b", '""', 0xB, "b")

    def history(self):
        processes = [Process(who, self.calls[who], exits=self.exits) for who in "ab"]
        return KeyHistory(processes, self.changes)

    def late(self):
        return [f"{n.who} {n.text}" for n in self.history().notices if n.late]


def test_a_write_after_an_expiry_names_the_successor():
    run = Run()
    run.queue_up()
    run.change(b"job/a", None)
    run.change(b"total", '"1"', who="b")
    run.change(b"total", '"1"', who="a")
    assert [(notice.who, notice.text) for notice in run.history().notices[:2]] == [
        ("a", 'its lease a has expired, which deletes "job/a" at revision 4'),
        ("b", 'holds "job" from revision 4, after a'),
    ]
    assert run.late() == [
        'a wrote "total" at revision 6, 2.0 s after its lease on "job/a" had ended'
        " and b had taken over"
    ]
    assert [version.writer for version in run.history().versions[b"total"]] == ["b", "a"]


def test_a_write_after_releasing_a_lock_is_not_late():
    run = Run()
    run.queue_up()
    run.calls["a"].append(Call(run.now, run.now, "LeaseRevoke", lease=0xA))
    run.change(b"job/a", None)
    run.change(b"total", '"1"', who="a")
    assert run.late() == []
    assert run.history().versions[b"job/a"][-1].writer == "a, by revoking lease a"


def test_neither_a_waiter_nor_a_new_claim_nor_a_new_life_writes_late():
    waiter, claims_again, restarted = runs = Run(), Run(), Run()
    for run in runs:
        run.queue_up()
        run.change(b"job/b" if run is waiter else b"job/a", None)
    waiter.change(b"total", '"1"', who="b")
    claims_again.change(b"job/c", '""', 0xC, "a")
    claims_again.change(b"total", '"1"', who="a")
    restarted.exits.append(Exit(restarted.now, "was killed"))
    restarted.change(b"total", '"1"', who="a")
    assert [run.late() for run in runs] == [[], [], []]


def test_a_deletion_without_an_answer_is_not_called_an_expiry():
    run = Run()
    run.queue_up()
    run.calls["a"].append(Call(run.now, run.now, "DeleteRange", b"job/a", code="UNAVAILABLE"))
    run.change(b"job/a", None)
    assert run.history().versions[b"job/a"][-1].writer == UNKNOWN
    assert not any("expired" in notice.text for notice in run.history().notices)


def test_refused_calls_explain_no_event():
    run = Run()
    run.queue_up()
    run.calls["b"].append(Call(0, 0, "LeaseGrant", code="RESOURCE_EXHAUSTED"))
    run.calls["a"].append(Call(0, 0, "LeaseRevoke", code="UNAVAILABLE", fault="fail", lease=0xA))
    run.change(b"job/a", None)
    assert run.history().versions[b"job/a"][-1].writer == "the expiry of lease a"


@pytest.mark.parametrize(("senders", "writer"), [("a", "a"), ("ab", UNKNOWN)])
def test_a_put_without_an_answer_has_a_writer_if_only_one_process_sent_it(senders, writer):
    run = Run()
    run.queue_up()
    run.change(b"job/a", None)
    for who in senders:
        run.calls[who].append(Call(run.now, run.now, "Put", code="CANCELLED", asked='"n" = "1"'))
    run.change(b"n", '"1"')
    assert run.history().versions[b"n"][-1].writer == writer
    assert len(run.late()) == (writer == "a")
