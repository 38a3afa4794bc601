"""The guarantees to clients hold in any order of messages, disk writes, timers and crashes."""

from __future__ import annotations

import pytest

from kvstore.api.errors import CONTEXT_DEADLINE_EXCEEDED, Status
from kvstore.server.formats import FIRST_LEVEL, LEVEL
from kvstore.server.mvcc.store import Store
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


@pytest.mark.parametrize("seed", range(10))
def test_writes_take_effect_once_and_reads_see_all_that_were_acknowledged(seed):
    level = LEVEL if seed % 5 else FIRST_LEVEL
    group = Group(seed=seed, level=level, snapshot_count=2, snapshot_catchup_entries=0)
    writes, reads, callers = [], [], []
    for _ in range(30):
        writer, reader = group.random.choices(group.nodes, k=2)
        writes.append(writer.put(b"%d" % len(writes)))
        reads.append((max(acknowledged(writes), default=1), reader.read()))
        callers += [(writer.member, writes[-1]), (reader.member, reads[-1][1])]
        for node in group.random.choices(group.nodes, k=20):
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
