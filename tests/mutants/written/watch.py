"""Mutants of watches: events lost, repeated, out of order, or announced too early."""

from dataclasses import replace
from typing import Any

from kvstore.server.mvcc.index import KeyRecord
from kvstore.server.services.watch import StreamSender
from kvstore.server.watch.backlog import Backlog
from kvstore.server.watch.history import CATCH_UP_RESPONSE_BYTES, Cohort, EncodedEvent, Response
from kvstore.server.watch.hub import WatchHub
from kvstore.server.watch.index import WatchIndex
from kvstore.server.watch.queue import Reply, ResponseQueue
from kvstore.server.watch.stream import Watcher, WatchStream
from kvstore.server.watch.unsynced import UnsyncedWatchers
from kvstore.testing.simulation.machines.random_config import RandomConfig
from tests.mutants.patches import Patches
from tests.mutants.written.registry import Sim, mutant

WATCHED = ("watch delivery",)
BROKEN = ("a member fails",)
MISSED = ("watch delivery", "liveness")
SLOW = Sim(around=RandomConfig(http2=True, value_bytes=2000, burst=10))
QUEUED = Sim(members=1, watchers=12, around=RandomConfig(step_s=0.005, slice_keys=1))
"""A simulation in which watch responses often queue up on their streams."""
HELD_BACK = Sim(faults=("hold", "isolate_leader"), clients=6, transactors=0)
"""A simulation in which members with watches get snapshots, some without a compaction."""


@mutant("every event is delivered", "WCH-20", *MISSED)
def live_events_lost_now_and_then(patch: Patches) -> None:
    @patch.around(WatchHub, "note")
    def note(original: Any, self: WatchHub, first: int, changes: Any, term: int) -> None:
        if first % 10:
            original(self, first, changes, term)


@mutant("history is delivered without a gap", "WCH-21", *MISSED)
def event_left_out_behind_a_slice(patch: Patches) -> None:
    @patch.around(UnsyncedWatchers, "_feed")
    def feed(original: Any, self: Any, watcher: Watcher, responses: Any, stop: int) -> Any:
        fields = original(self, watcher, responses, stop)
        if watcher.next_revision == stop and stop % 4 == 0:
            watcher.next_revision += 1
        return fields


@mutant("history is delivered once", "WCH-20, scenario 18", *WATCHED, *BROKEN)
def event_repeated_behind_a_slice(patch: Patches) -> None:
    @patch.around(UnsyncedWatchers, "_feed")
    def feed(original: Any, self: Any, watcher: Watcher, responses: Any, stop: int) -> Any:
        fields = original(self, watcher, responses, stop)
        if watcher.next_revision == stop and responses and not watcher.stream.full:
            header = self._hub.header(self._store.revision)
            self._hub.budget.hold(responses[-1])
            watcher.stream.push_events(watcher, header, responses[-1])
        return fields


@mutant("a full stream loses nothing", "WCH-47", *MISSED)
def event_lost_when_a_stream_is_full(patch: Patches) -> None:
    @patch.around(WatchHub, "_fall_behind")
    def fall(original: Any, self: WatchHub, watcher: Watcher, next_revision: int) -> None:
        original(self, watcher, next_revision + 1)


@mutant("no event at or before a progress revision follows", "WCH-35, scenario 12", *WATCHED)
def progress_while_behind(patch: Patches) -> None:
    @patch.around(WatchHub, "_report_progress")
    def report(original: Any, self: WatchHub, stream: WatchStream) -> None:
        for watcher in stream.watchers.values():
            if watcher.progress_notify:
                stream.push(
                    watcher, self.header(self._published) + watcher.id_field, Reply.PROGRESS
                )


@mutant("progress tells what was published, not what will be", "WCH-38, scenario 12", *WATCHED)
def progress_one_ahead(patch: Patches) -> None:
    patch.set(WatchHub, "published", property(lambda self: self._published + 1))

    @patch.around(WatchHub, "_report_progress")
    def report(original: Any, self: WatchHub, stream: WatchStream) -> None:
        self._published += 1
        original(self, stream)
        self._published -= 1


@mutant("a revision is never split", "WCH-21, scenario 18", *WATCHED)
def live_revision_split(patch: Patches) -> None:
    @patch.around(WatchHub, "_deliver")
    def deliver(original: Any, self: WatchHub, watcher: Watcher, ready: Any, last: int) -> None:
        split = [
            (header, replace(response, fields=[field], events=1, size=len(field)))
            for header, response in ready
            for field in response.fields
        ]
        original(self, watcher, split, last)


@mutant("a revision is never split", "WCH-23, scenario 18", *WATCHED)
def historical_revision_split(patch: Patches) -> None:
    @patch.around(Cohort, "add")
    def add(original: Any, self: Cohort, revision: int, event: bytes) -> None:
        if self.most_bytes == CATCH_UP_RESPONSE_BYTES:
            self.responses.append(Response(revision, revision, [event], 1, len(event), [revision]))
        else:
            original(self, revision, event)

    patch.set(Backlog, "has_room_for", lambda self, response: False)


@mutant("watches go on after a snapshot", "WCH-22, scenario 14", *MISSED)
def hub_not_told_of_a_snapshot(patch: Patches) -> None:
    @patch.instead(WatchHub, "restored")
    def restored(self: WatchHub) -> None:
        self._published = max(self._published, self._store.revision)


@mutant("watches go on where they were after a snapshot", "WCH-22, scenario 14", *MISSED)
def watches_go_on_behind_a_snapshot(patch: Patches) -> None:
    @patch.instead(WatchHub, "restored")
    def restored(self: WatchHub) -> None:
        self._published = max(self._published, self._store.revision)
        for watcher in list(self._synced):
            self._fall_behind(watcher, self._published + 1)


@mutant("watches do not go back after a snapshot", "scenario 14", *WATCHED, hunt=HELD_BACK)
def watches_begin_again_after_a_snapshot(patch: Patches) -> None:
    @patch.around(WatchHub, "restored")
    def restored(original: Any, self: WatchHub) -> None:
        original(self)
        for watcher in self._unsynced._next:
            low = max(self._store.compact_revision, watcher.start_revision, 1)
            watcher.next_revision = min(watcher.next_revision, max(low, watcher.next_revision - 3))


@mutant("a watch from a revision begins with it", "WCH-11", *MISSED)
def watch_from_now_misses_the_first_event(patch: Patches) -> None:
    @patch.around(WatchHub, "register")
    def register(original: Any, self: WatchHub, watcher: Watcher, now: float, **how: bool) -> None:
        if watcher.next_revision == self._store.revision:
            watcher.next_revision += 1
        original(self, watcher, now, **how)


@mutant("a watch from a later revision gets nothing earlier", "WCH-13, scenario 11", *WATCHED)
def future_watch_gets_earlier_events(patch: Patches) -> None:
    @patch.around(WatchHub, "sync")
    def sync(original: Any, self: WatchHub, watcher: Watcher) -> None:
        original(self, watcher)
        watcher.next_revision = 0


@mutant("a watch is told when a compaction has overtaken it", "WCH-48, scenario 15", *MISSED)
def overtaken_watch_goes_on_silently(patch: Patches) -> None:
    def cancel(self: UnsyncedWatchers, watcher: Watcher) -> None:
        watcher.next_revision = self._store.compact_revision

    patch.set(UnsyncedWatchers, "_cancel_compacted", cancel)


@mutant("prev_kv is the value before the event", "WCH-28", *WATCHED, *BROKEN)
def event_without_prev_kv_from_history(patch: Patches) -> None:
    patch.set(KeyRecord, "previous", lambda self, main, sub: (0, 0))


@mutant("prev_kv is the value before the event", "WCH-28", *WATCHED)
def prev_kv_of_an_event_is_its_own(patch: Patches) -> None:
    from kvstore.server.watch import encoding

    def encode(self: EncodedEvent) -> bytes:
        kind, _, kv, previous, _ = self._event
        return encoding.event(kind, kv, kv if previous else None)

    patch.set(EncodedEvent, "_encode_with_prev", encode)


@mutant("watchers of one range are independent", "WCH-43", *MISSED, *BROKEN, hunt=Sim(members=1))
def end_of_a_watch_ends_its_neighbours(patch: Patches) -> None:
    @patch.around(WatchIndex, "remove")
    def remove(original: Any, self: Any, item: Any) -> None:
        for group in self.groups(item.key):
            if item in group:
                group.clear()
                group[item] = None
        original(self, item)


@mutant("responses leave in order", "WCH-39", *WATCHED,
        hunt=QUEUED)  # fmt: skip
def progress_overtakes_events(patch: Patches) -> None:
    @patch.around(ResponseQueue, "push")
    def push(original: Any, self: WatchStream, watcher: Watcher, reply: bytes, kind: Reply) -> None:
        original(self, watcher, reply, kind)
        if kind is Reply.PROGRESS and self.queued_events:
            self.queue.rotate(1)


@mutant("responses leave in order", "WCH-20", *WATCHED)
def newest_response_first(patch: Patches) -> None:
    @patch.around(ResponseQueue, "take_short")
    def take(original: Any, self: WatchStream, max_bytes: int) -> Any:
        if len(self.queue) > 2:
            self.queue.rotate(1)
        return original(self, max_bytes)


@mutant("a watch is in one place of the hub", "WCH-20", *WATCHED, *BROKEN)
def watcher_served_twice_after_catching_up(patch: Patches) -> None:
    """Delivers an event live, and again from history once the client has read."""

    @patch.around(WatchHub, "sync")
    def sync(original: Any, self: WatchHub, watcher: Watcher) -> None:
        original(self, watcher)
        watcher.waits_in = watcher.stream.blocked
        watcher.stream.blocked[watcher] = None


@mutant("filters leave out what they name", "WCH-26", *WATCHED)
def filters_ignored(patch: Patches) -> None:
    @patch.around(WatchHub, "register")
    def register(original: Any, self: WatchHub, watcher: Watcher, now: float, **how: bool) -> None:
        watcher.drop = 0
        original(self, watcher, now, **how)


@mutant("a stream goes on when its client takes more", "WCH-47", *MISSED, "calm", hunt=SLOW)
def outlet_stops_at_a_slow_client(patch: Patches) -> None:
    @patch.around(StreamSender, "_on_writable")
    def on_writable(original: Any, self: StreamSender, writable: Any) -> None:
        self._writable = None
