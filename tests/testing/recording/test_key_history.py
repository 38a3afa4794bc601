"""Events and calls together say who wrote a key and who held a lock."""

import pytest

from kvstore.testing.recording.calls import Action, Call, Hit, Operation
from kvstore.testing.recording.key_history import UNKNOWN, KeyHistory
from kvstore.testing.recording.run import Change, Process


class Run:
    """Two processes, "a" with lease 0xa and "b" with lease 0xb. Each step takes a second."""

    def __init__(self):
        self.calls = {who: [Call(0, 0, "LeaseGrant", lease=int(who, 16))] for who in "ab"}
        self.changes = []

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
        processes = [Process(who, self.calls[who]) for who in "ab"]
        return KeyHistory(processes, self.changes)


def test_an_expiry_hands_the_lock_to_the_next_in_the_queue():
    run = Run()
    run.queue_up()
    run.change(b"job/a", None)
    run.change(b"total", '"1"', who="b")
    run.change(b"total", '"1"', who="a")
    assert [(notice.who, notice.text) for notice in run.history().notices[:2]] == [
        ("a", 'its lease a has expired, which deletes "job/a" at revision 4'),
        ("b", 'holds "job" from revision 4, after a'),
    ]
    assert [version.writer for version in run.history().versions[b"total"]] == ["b", "a"]


def test_a_revocation_is_not_an_expiry():
    run = Run()
    run.queue_up()
    run.calls["a"].append(Call(run.now, run.now, "LeaseRevoke", lease=0xA))
    run.change(b"job/a", None)
    run.change(b"total", '"1"', who="a")
    assert not run.history().versions[b"job/a"][-1].expired
    assert run.history().versions[b"job/a"][-1].writer == "a, by revoking lease a"


def test_a_deletion_without_an_answer_is_not_called_an_expiry():
    run = Run()
    run.queue_up()
    run.calls["a"].append(
        Call(
            run.now,
            run.now,
            "DeleteRange",
            code="UNAVAILABLE",
            request=Operation(Action.DELETE, b"job/a"),
        )
    )
    run.change(b"job/a", None)
    assert run.history().versions[b"job/a"][-1].writer == UNKNOWN
    assert not any("expired" in notice.text for notice in run.history().notices)


def test_refused_calls_explain_no_event():
    run = Run()
    run.queue_up()
    run.calls["b"].append(Call(0, 0, "LeaseGrant", code="RESOURCE_EXHAUSTED"))
    run.calls["a"].append(
        Call(0, 0, "LeaseRevoke", code="UNAVAILABLE", hits=(Hit(0, "fail"),), lease=0xA)
    )
    run.change(b"job/a", None)
    assert run.history().versions[b"job/a"][-1].writer == "the expiry of lease a"


@pytest.mark.parametrize(("senders", "writer"), [("a", "a"), ("ab", UNKNOWN)])
def test_a_put_without_an_answer_has_a_writer_if_only_one_process_sent_it(senders, writer):
    run = Run()
    run.queue_up()
    run.change(b"job/a", None)
    for who in senders:
        run.calls[who].append(
            Call(
                run.now,
                run.now,
                "Put",
                code="CANCELLED",
                request=Operation(Action.PUT, b"n", value='"1"'),
            )
        )
    run.change(b"n", '"1"')
    assert run.history().versions[b"n"][-1].writer == writer
