"""All streams of a member share one budget for unsent events, and nobody waits for it."""

import pytest

from kvstore.api.errors import EtcdError
from kvstore.pb.rpc_pb2 import WatchResponse
from kvstore.server.unsent import BEGUN_BYTES, LIMIT_BYTES, MAX_CHARGE_BYTES, WAITING_BYTES
from kvstore.server.watch import encoding
from kvstore.server.watch.producer import CHUNK_ROWS, OVERTAKEN
from tests.server.watch.world import TERM, World, revisions

VALUE = bytes(10_000)
ALL = 1 << 30


def behind(used, *, writes=10, **options):
    """Return a world whose budget others have used, and a client whose backlog is due."""
    world = World()
    for number in range(writes):
        world.put(b"k%d" % number, VALUE)
    world.hub.budget.used = used
    client = world.client()
    client.watch(b"k", b"l", start_revision=2, **options)
    world.catch_up()
    return world, client


def pull_all(world, client):
    responses = []
    while client.producer or client.stream.queue:
        responses += client.pull(ALL)
        world.catch_up()
    return responses


@pytest.mark.parametrize("is_live", [False, True])
def test_unread_streams_hold_no_more_than_the_budget_and_miss_nothing(is_live):
    world = World()
    clients = [world.client() for _ in range(100)]
    for client in clients if is_live else ():
        client.watch(b"k")
    written = [world.put(b"k", bytes(1_000_000)) for _ in range(3)]
    for client in () if is_live else clients:
        client.watch(b"k", start_revision=2)
    world.catch_up()
    assert sum(client.stream.queued_bytes for client in clients) <= WAITING_BYTES
    for client in clients:
        assert revisions(pull_all(world, client)) == written
    assert world.hub.budget.used == 0


def test_backlogs_that_are_still_being_read_count_too():
    world = World()
    for _ in range(600):
        world.put(b"k", bytes(4000))
    clients = [world.client() for _ in range(100)]
    for number, client in enumerate(clients):
        client.watch(b"k", start_revision=2 + number)
    most = 0
    while world.hub.catch_up():
        backlogs = [client.stream.watchers[0].backlog for client in clients]
        most = max(most, sum(len(each.fields()) * 4000 for each in backlogs if each))
    assert WAITING_BYTES / 2 < most <= WAITING_BYTES


def test_a_reader_gets_a_short_backlog_in_one_response_although_the_budget_is_used_up():
    world, client = behind(LIMIT_BYTES, writes=300)
    [response] = pull_all(world, client)
    assert revisions([response]) == list(range(2, 302))
    assert response.header.revision == 301


def test_a_live_event_stays_in_memory_if_its_client_takes_it_at_once():
    world = World()
    reader = world.client()
    idle = world.client()
    reader.window = 2 * len(VALUE)
    for client in (reader, idle):
        client.watch(b"k")
    world.hub.budget.used = BEGUN_BYTES
    world.put(b"k", VALUE)
    assert reader.stream.producer is None
    assert idle.stream.producer is not None


def test_watchers_share_a_revision_that_is_larger_than_the_budget():
    world = World()
    clients = [world.client() for _ in range(3)]
    for client in clients:
        client.watch(b"k", b"l")
    revision = world.txn([(b"k%d" % number, bytes(1 << 20)) for number in range(50)])
    assert world.hub.budget.used == MAX_CHARGE_BYTES
    world.compact(world.put(b"other"))
    assert revisions(pull_all(world, clients[0])) == [revision] * 50


def test_a_revision_with_few_events_among_many_changes_is_read_in_short_steps():
    world = World()
    others = [(b"a%d" % number, b"") for number in range(3 * CHUNK_ROWS)]
    revision = world.txn([*others, (b"k", VALUE)])
    world.hub.budget.used = LIMIT_BYTES
    client = world.client()
    client.watch(b"k", start_revision=2)
    world.catch_up()
    assert [client.pull(ALL) for _ in range(3)] == [[], [], []]
    assert revisions(client.pull(ALL)) == [revision]


def test_a_compaction_before_the_first_byte_leaves_only_the_cancellation():
    world, client = behind(LIMIT_BYTES)
    world.compact(11)
    [cancelled] = pull_all(world, client)
    assert (cancelled.canceled, cancelled.compact_revision) == (True, 11)


def test_a_compaction_ends_a_begun_response_after_its_current_revision():
    world, client = behind(WAITING_BYTES)
    assert client.pull(int(2.5 * len(VALUE))) == []
    world.compact(11)
    events, cancelled = pull_all(world, client)
    assert revisions([events]) == [2, 3, 4]
    assert (events.header.revision, events.canceled, events.cancel_reason) == (4, False, "")
    assert (cancelled.canceled, cancelled.compact_revision) == (True, 11)
    assert world.hub.budget.used == WAITING_BYTES


def test_a_stream_fails_if_a_compaction_removes_a_begun_revision_that_found_no_room():
    world, client = behind(BEGUN_BYTES)
    client.pull(int(2.5 * len(VALUE)))
    world.compact(11)
    with pytest.raises(EtcdError) as raised:
        pull_all(world, client)
    assert raised.value.status == OVERTAKEN


def test_neither_events_nor_progress_follow_a_response_that_may_still_be_cut():
    world, client = behind(LIMIT_BYTES, progress_notify=True)
    client.window = ALL
    world.hub.budget.used = 0
    client.stream.progress(TERM)
    world.compact(world.put(b"k", b"later"))
    world.catch_up()
    assert [response.canceled for response in pull_all(world, client)] == [True]


def test_a_watch_that_takes_over_an_id_is_not_cancelled_for_its_predecessor():
    world, client = behind(LIMIT_BYTES, watch_id=7)
    client.stream.cancel(7)
    client.create(b"k", watch_id=7)
    world.compact(11)
    assert [response.created for response in pull_all(world, client)] == [False, True]
    assert 7 in client.stream.watchers


@pytest.mark.parametrize("used", [0, WAITING_BYTES - 101_000, WAITING_BYTES])
@pytest.mark.parametrize("pulled", [0, 15_000])
def test_a_closed_stream_gives_back_all_that_it_held(used, pulled):
    world, client = behind(used)
    if pulled:
        client.pull(pulled)
    client.close()
    assert world.hub.budget.used == used


@pytest.mark.parametrize("size", [0, 8, 9, 135, 136, 4104, 20_000, 5_000_000])
def test_padding_has_the_size_asked_for_and_leaves_no_trace(size):
    padding = b"".join(encoding.padding(size))
    assert len(padding) == size
    assert WatchResponse.FromString(padding).SerializeToString() == b""


def rewritten(used):
    """Return a world whose last revision, 3, has a previous value."""
    world = World()
    world.put(b"k", VALUE)
    world.put(b"k", VALUE)
    world.hub.budget.used = used
    return world


def watch_with_previous(world):
    client = world.client()
    client.watch(b"k", start_revision=3, prev_kv=True)
    world.catch_up()
    return client


def test_a_begun_event_is_not_continued_once_it_has_lost_its_previous_value():
    world = rewritten(BEGUN_BYTES)
    client = watch_with_previous(world)
    client.pull(100)
    world.compact(3)
    with pytest.raises(EtcdError):
        pull_all(world, client)


def test_a_later_watcher_does_not_get_the_longer_event_that_an_earlier_one_keeps():
    world = rewritten(WAITING_BYTES)
    earlier = watch_with_previous(world)
    earlier.pull(100)
    world.compact(3)
    [later_response] = pull_all(world, watch_with_previous(world))
    [earlier_response] = pull_all(world, earlier)
    assert not later_response.events[0].HasField("prev_kv")
    assert earlier_response.events[0].prev_kv.value == VALUE
