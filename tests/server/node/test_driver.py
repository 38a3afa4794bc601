"""Each event reaches the core with the current time, and a failure of the core is fatal."""

from __future__ import annotations

from functools import partial

import pytest

from kvstore.server.node.driver import Driver
from raft import Message, MessageKind, Raft
from tests.server.node.group import Group


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("way", ["run", "soon", "later"])
def test_work_runs_at_its_time_and_an_exception_ends_the_process_before_answers_leave(way, fails):
    now, events, due, error = 1.0, [], {}, KeyError("half applied")

    def gather(work):
        work()
        if error not in events:  # else the process has ended
            events.append("answers leave")

    def work():
        events.append(driver.member.now)
        if fails:
            raise error

    def soon(run):
        due[0] = partial(gather, run)

    driver = Driver(lambda: now, soon, due.setdefault, events.append, gather)
    driver.member = Group(1).nodes[0].member
    if way == "run":
        driver.run(work)
    else:
        getattr(driver, way)(*((5, work) if way == "later" else (work,)))
        assert events == []
        now = 6.0
        due[5 if way == "later" else 0]()
    assert events == [now, error if fails else "answers leave"]


def test_an_exception_while_a_message_is_handled_ends_the_process(monkeypatch):
    errors, error = [], KeyError("half applied")

    def step(*_):
        raise error

    driver = Driver(lambda: 0.0, errors.append, errors.append, errors.append, errors.append)
    driver.member = Group(1).nodes[0].member
    monkeypatch.setattr(Raft, "step", step)
    driver.receive(Message(MessageKind.HEARTBEAT, 1, 2))
    assert errors == [error]


def test_events_from_peers_and_from_the_disk_bring_the_time():
    group = Group(2)
    leader, node = group.nodes
    heartbeat = Message(MessageKind.HEARTBEAT, node.id, leader.id, leader.raft.term)
    for event, argument in (("receive", heartbeat), ("persisted", 1), ("gone", leader.id)):
        group.now += 1
        getattr(node.driver, event)(argument)
        assert node.member.now == group.now
