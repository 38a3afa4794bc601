"""The guarantees to clients hold in any order of messages, disk writes, timers and crashes."""

from itertools import product

import pytest

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, Status
from kvstore.server.mvcc.store import Store
from kvstore.server.node.fast_writes import BATCH_BYTES
from tests.server.node.group import Group, revision_of


def acknowledged(writes):
    return [revision_of(each) for each in writes if each and not isinstance(each[0], Status)]


def disturb(group, node):
    random, in_flight = group.random, group.in_flight
    match random.choices(range(8), (40, 10, 6, 6, 5, 5, 2, 1))[0]:
        case 0 if in_flight:
            message = in_flight.pop(random.randrange(len(in_flight)))
            for _ in range(random.choice((1, 1, 1, 2))):
                group.deliver(message, lost=random.random() < 0.1)
        case 1 if node.unsynced:
            node.sync(random.randint(1, len(node.unsynced)))
        case 2:
            node.fire_timers()
        case 3:
            node.commit()
        case 4:
            group.tick()
        case 5:
            node.member.connected(node.raft.leader)
        case 6:
            for each in group.nodes:
                each.driver.gone(node.id)
            group.isolated = {node.id}
        case 7:
            node.restart()
    while node.due:
        node.step()


@pytest.mark.parametrize("seed", range(16))
def test_writes_take_effect_once_and_reads_see_all_that_were_acknowledged(seed):
    group = Group(seed=seed, snapshot_count=2, snapshot_catchup_entries=0)
    writes, reads, callers = [], [], []
    for _ in range(30):
        writer, reader = group.random.choices(group.nodes, k=2)
        writes.append(writer.put(b"%d" % len(writes)))
        reads.append((max(acknowledged(writes), default=1), reader.read()))
        callers += [(writer.member, writes[-1]), (reader.member, reads[-1][1])]
        for node in group.random.choices(group.nodes, k=20):
            node.writes_at_once = seed >= 10 and group.random.random() < 0.8
            disturb(group, node)
    group.heal()
    for _ in range(40):
        group.tick(0.25)
        group.settle()

    running = [node.member for node in group.nodes]
    assert all(len(results) == 1 for member, results in callers if member in running)
    assert all(isinstance(seen, Status) or seen >= floor for floor, got in reads for seen in got)
    revisions = acknowledged(writes)
    assert 0 < len(revisions) == len(set(revisions))
    for node in group.nodes:
        node.commit()
        store = Store(node.backend.crash())
        keys = set(store.index.live)
        assert store.revision == 1 + len(keys) == group.nodes[0].store.revision
        for number, results in enumerate(writes):
            if acknowledged([results]):
                assert b"%d" % number in keys
            elif results == [CONTEXT_DEADLINE_EXCEEDED]:
                assert b"%d" % number not in keys


@pytest.mark.parametrize("at_once", list(product((False, True), repeat=4)))
def test_a_lone_member_needs_no_tick_whichever_writes_end_at_once(at_once):
    """Its first put waits for its vote, its empty entry and the beginning of its session."""
    group = Group(1)
    (node,), choices = group.nodes, iter(at_once)

    def submit(token, batch):
        node.writes_at_once = next(choices, True)
        return node._submit(token, batch)

    node.restart()
    node.member._log.submit = submit
    results = node.put()
    group.elect(node)
    group.settle()
    assert revision_of(results) == 2


def test_a_put_that_is_written_at_once_is_answered_in_the_same_event():
    (node,) = Group(1).nodes
    node.writes_at_once = True
    for revision in (2, 3, 4):
        results = node.put()
        node.step()
        assert (revision_of(results), len(node.due), node.timers) == (revision, 0, [])


def test_long_puts_end_a_batch_at_its_size():
    group, revisions = Group(1), []
    (node,) = group.nodes
    node.member.machine.on_applied = lambda: revisions.append(node.store.revision)
    for _ in range(5):
        node.put(value=bytes(BATCH_BYTES // 2))
    node.busy = True  # until all are committed
    group.settle()
    group.heal()
    assert revisions == [3, 5, 6]
