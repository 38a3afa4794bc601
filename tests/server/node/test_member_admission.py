"""Which requests a member refuses, from clients and from other members."""

from dataclasses import replace
from itertools import product

import pytest

from kvstore.api.errors import (
    REQUEST_TOO_LARGE,
    REQUEST_TOO_MANY_REQUESTS,
    STOPPED,
    Code,
    EtcdError,
)
from kvstore.server.formats import LEVEL
from kvstore.server.membership.changes import encode_id
from kvstore.server.node import member
from kvstore.server.node.as_user import SERVER, encode_as
from kvstore.server.node.conf_changes import build
from kvstore.server.node.request import HEADER_SIZE, KINDS, Kind, encode
from raft import CONF_CHANGE, NORMAL, Message, MessageKind, encode_conf_change
from tests.server.node.group import PUT, Group

UNKNOWN = encode_id(99)
REMOVAL = (0, CONF_CHANGE, encode_conf_change(build(Kind.MEMBER_REMOVE, 5, UNKNOWN)))


def refusal(request, *arguments):
    try:
        request(*arguments)
    except EtcdError as error:
        return error.status
    return None


def test_the_size_limit_counts_the_header_and_spares_only_the_requests_of_the_member_itself():
    (node,) = Group(1, max_request_bytes=100 + HEADER_SIZE).nodes
    own = (Kind.PUBLISH, Kind.DIR_INCARNATION, Kind.LEASE_CHECKPOINT)
    for kind in Kind:
        assert refusal(node.propose, kind, bytes(100)) is None
        assert refusal(node.propose, kind, bytes(101)) == (
            None if kind in own else REQUEST_TOO_LARGE
        )
    for user, kind in product((SERVER, type(SERVER)("root", 1)), (Kind.PUBLISH, Kind.PUT)):
        refused = refusal(node.propose, Kind.AS_USER, encode_as(user, kind, bytes(101)))
        assert refused == (None if (user, kind) == (SERVER, Kind.PUBLISH) else REQUEST_TOO_LARGE)
    assert refusal(node.change, Kind.MEMBER_REMOVE, UNKNOWN.ljust(100)) is None
    assert refusal(node.change, Kind.MEMBER_REMOVE, UNKNOWN.ljust(101)) == REQUEST_TOO_LARGE


def test_a_request_above_the_cluster_level_is_refused(monkeypatch):
    for kind in (Kind.AUTH, Kind.MEMBER_REMOVE):
        monkeypatch.setitem(KINDS, kind, replace(KINDS[kind], level=LEVEL + 1))
    (node,) = Group(1).nodes
    assert refusal(node.propose, Kind.AUTH, b"").code == Code.FAILED_PRECONDITION
    assert refusal(node.change, Kind.MEMBER_REMOVE, UNKNOWN).code == Code.FAILED_PRECONDITION
    assert node.member.pending == 0


@pytest.mark.parametrize(("lag", "ticks"), list(product((3, 4), (0, 1, 2))))
def test_writes_are_refused_while_applying_has_been_far_behind_for_a_tick(monkeypatch, lag, ticks):
    """GEN-18."""
    monkeypatch.setattr(member, "MAX_APPLY_LAG", 3)
    group = Group(1)
    (node,) = group.nodes
    node.busy = True
    for _ in range(lag):
        node.put()
    group.settle()
    for _ in range(ticks):
        group.tick()
    assert refusal(node.put) == (REQUEST_TOO_MANY_REQUESTS if (lag, ticks) == (4, 2) else None)
    group.heal()
    assert refusal(node.put) is None


def test_a_forwarded_batch_enters_the_log_only_if_all_of_it_can_be_applied(caplog):
    group = Group(2)
    leader, follower = group.nodes
    put = encode(Kind.PUT, PUT, level=LEVEL)
    good = [(0, NORMAL, put), (0, NORMAL, encode(Kind.ALARM, b""))]
    bad = [
        (0, NORMAL, b""),
        (0, NORMAL, put[: HEADER_SIZE - 1]),
        (0, NORMAL, encode(255, PUT)),
        (0, NORMAL, encode(Kind.PUT, PUT, level=LEVEL + 1)),
        (0, NORMAL, REMOVAL[2]),
        (0, CONF_CHANGE, put),
    ]
    entries = [*good, *bad, REMOVAL]
    for batch in (*product(entries), *product(entries, repeat=2)):
        taken = batch == (REMOVAL,) or set(batch) <= set(good)
        before = leader.raft.last_index
        caplog.clear()
        group.deliver(Message(MessageKind.PROPOSE, leader.id, follower.id, entries=batch))
        group.settle()
        assert leader.raft.last_index - before == taken * len(batch), batch
        blamed = [getattr(r, "from") for r in caplog.records if "malformed" in r.message]
        assert blamed == ([] if taken else [f"{follower.id:x}"]), batch


@pytest.mark.parametrize("entry", [REMOVAL, (0, NORMAL, encode(Kind.PUT, PUT))])
def test_a_proposal_counts_only_from_a_member_and_at_the_leader_that_it_names(entry, caplog):
    group = Group()
    leader, follower, sender = group.nodes
    for receiver, to, from_ in product((leader, follower), (leader, follower), (sender.id, 99)):
        before = leader.raft.last_index
        receiver.driver.receive(Message(MessageKind.PROPOSE, to.id, from_, entries=[entry]))
        group.settle()
        assert leader.raft.last_index - before == (receiver is to is leader and from_ == sender.id)
    assert caplog.records == []


def test_a_member_that_stops_answers_all_requests_and_then_does_nothing():
    """RFT-07."""
    group = Group()
    node = group.nodes[0]
    node.busy = True
    committed = node.put()
    group.settle()
    waiting = [committed, node.put(), node.change(Kind.MEMBER_REMOVE, UNKNOWN)]
    waiting += [node.read(), node.read("confirm_leadership")]
    assert node.member.pending == 3
    node.member.stop()
    node.sent.clear()
    waiting += [node.read(), node.read("confirm_leadership")]
    assert refusal(node.put) == refusal(node.change, Kind.MEMBER_REMOVE, UNKNOWN) == STOPPED
    group.heal()
    group.tick(group.limits.request_timeout_s)
    assert waiting == [[STOPPED]] * 7
    assert (node.member.pending, node.sent, node.store.revision) == (0, [], 1)
