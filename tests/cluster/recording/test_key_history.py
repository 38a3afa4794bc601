"""Events and calls together say who wrote a key and who held a lock."""

import pytest

from kvstore.api.operations import Action, Operation, Txn
from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.key_history import UNKNOWN, KeyHistory
from kvstore.cluster.recording.run import Change, Process

S = 10**9
PUT = Operation(Action.PUT, b"n", value='"1"')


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

    def give_up(self, who, request, method="Txn", **fields):
        """Add a call that ends half a second before the next change."""
        start = self.now - S + len(self.calls[who])
        fields = {"code": "CANCELLED", "given_up": True, "request": request} | fields
        self.calls[who].append(call := Call(start, self.now - S // 2, method, **fields))
        return call

    def ties(self):
        return [(write.call, write.revision) for write in self.history().unanswered]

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


def test_a_write_is_tied_to_its_call_however_late_it_is_applied():
    run = Run()
    call = run.give_up("a", PUT)
    for number in range(60):
        run.change(b"n", f'"new {number}"', who="b")
    run.change(b"n", '"1"')
    [write] = run.history().unanswered
    assert (write.call, write.revision, write.late_ns) == (call, 62, 60 * S + S // 2)
    assert write.overwritten.revision == 61


def test_identical_calls_make_one_revision_each_and_the_first_tie_admits_its_doubt():
    run = Run()
    first, second = run.give_up("a", PUT), run.give_up("a", PUT)
    for _ in range(3):
        run.change(b"n", '"1"')
    assert run.ties() == [(second, 2), (first, 3)]
    assert [write.rivals for write in run.history().unanswered] == [1, 0]


def test_a_call_must_explain_every_event_of_its_revision():
    run = Run()
    both = run.give_up("a", Txn(then=[PUT, Operation(Action.DELETE, b"old/", b"old0")]))
    run.give_up("b", PUT)
    run.change(b"n", '"1"')
    run.changes.append(Change(S, 2, b"old/1", None))
    assert run.ties() == [(both, 2)]
    assert run.history().versions[b"old/1"][-1].writer == "a"


def test_the_deletion_of_a_range_is_tied_to_its_call():
    run = Run()
    call = run.give_up("a", Operation(Action.DELETE, b"old/", b"old0"))
    run.change(b"other", None)
    run.change(b"old/1", None)
    assert run.ties() == [(call, 3)]


def test_a_release_without_an_answer_may_have_been_an_expiry():
    run = Run()
    run.queue_up()
    run.give_up("a", None, "LeaseRevoke", lease=0xA)
    run.change(b"job/a", None)
    run.give_up("b", Operation(Action.DELETE, b"job/b"))
    run.change(b"job/b", None)
    ties = [(write.who, write.may_be_expiry) for write in run.history().unanswered]
    assert ties == [("a", True), ("b", True)]


def test_a_revocation_whose_answer_a_fault_has_lost_is_neither_late_nor_in_doubt():
    run = Run()
    run.queue_up()
    run.give_up("a", None, "LeaseRevoke", lease=0xA, hits=(Hit(0, "lose-answer"),))
    run.change(b"job/a", None)
    [write] = run.history().unanswered
    assert (write.late_ns, write.may_be_expiry) == (0, False)


@pytest.mark.parametrize("retried", [False, True])
def test_a_key_that_joins_a_queue_late_is_tied_to_its_call_unless_a_retry_made_it(retried):
    run, acquire = Run(), Operation(Action.ACQUIRE, b"job", lease=0xA)
    call = run.give_up("a", acquire, "Lock")
    if retried:
        run.calls["a"].append(Call(run.now, run.now, "Lock", request=acquire, read_at=2))
    run.change(b"job/a", '""', 0xA)
    assert run.ties() == ([] if retried else [(call, 2)])


def test_an_event_that_reaches_the_recording_late_does_not_make_its_write_late():
    run = Run()
    run.give_up("a", PUT)
    run.calls["b"].append(Call(S // 4, S // 3, "Range", read_at=2))
    run.change(b"n", '"1"')
    run.give_up("a", PUT, revision=3, read_at=3)
    run.change(b"n", '"1"')
    assert [write.late_ns for write in run.history().unanswered] == [0, 0]


def test_a_revision_that_comes_again_after_a_rollback_is_not_tied_twice():
    run = Run()
    call = run.give_up("a", PUT, revision=2, read_at=2)
    run.change(b"n", '"1"')
    run.change(b"n", '"2"')
    run.changes.append(Change(run.now, 2, b"n", '"3"'))
    assert run.ties() == [(call, 2)]
