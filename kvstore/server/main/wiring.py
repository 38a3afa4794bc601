"""Connect the parts of a member that depend on each other.

A part takes its callbacks as required arguments. Only if the receiver is built from that part does
the class declare an attribute instead, without a default, which `connect` assigns.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from kvstore.server.main.activity import ClientActivity
from kvstore.server.main.assembly import Parts
from kvstore.server.peer.handshake import Standing
from kvstore.server.peer.http import Pages
from kvstore.server.peer.snapshots import Chunks
from kvstore.server.scheduling.scheduler import Wakeup, Work
from kvstore.server.watch.pace import Pacer
from raft import Message

if TYPE_CHECKING:
    from kvstore.server.main.process import Server


@dataclass(frozen=True, slots=True)
class PeerEvents:
    connected: Callable[[int], None]
    unreachable: Callable[[int], None]
    gone: Callable[[int], None]
    handle_call: Callable[[int, bytes], Awaitable[bytes]]
    receive_snapshot: Callable[[Message, Chunks], Awaitable[None]]
    standing: Callable[[int], Standing]
    level: Callable[[], int]
    told_removed: Callable[[int], None]
    pages: Callable[[], Pages]


def connect(parts: Parts, server: Server) -> None:
    member = parts.member
    hub = parts.hub
    driver = parts.driver
    users = parts.applier.users
    transport = parts.transport
    snapshots = parts.snapshots
    membership = parts.membership

    def applied() -> None:
        # Flush early, so that a lone client reads its response during the rest of this iteration.
        # With watchers, the response waits to share a write with its events.
        if not hub.streams and parts.scheduler.is_idle():
            parts.coalescer.flush()
        if parts.state.backend.pending_ops >= parts.config.backend_batch_limit:
            parts.thread.commit_due()

    def installed() -> None:
        parts.compaction_due.set()  # the snapshot may contain an unfinished compaction (CMP-09)
        membership.changed()
        hub.restored()

    def users_changed() -> None:
        parts.router.gatekeeper = parts.core.callers if users.store.enabled else None
        parts.core.callers.users_changed()

    driver.member = member
    member.on_leader = server.leader_changed
    member.has_clients = ClientActivity(parts.router, hub, member).has_clients
    member.machine.on_applied = applied
    parts.applier.on_members_changed = membership.changed
    membership.end_service = server.end_service
    users.on_change = users_changed
    users_changed()  # the stored data may have authentication on

    member.machine.publish = Pacer(hub, parts.loop.time, driver.later, member.publish_soon).fan_out
    catch_up = partial(driver.enter, hub.catch_up)
    hub.on_behind = Wakeup(parts.scheduler, Work.WATCHES, catch_up).later

    snapshots.core = parts.core
    snapshots.thread = parts.thread
    snapshots.on_installed = installed
    snapshots.on_damage = parts.defragmenter.on_damage = parts.corruption.damaged
    parts.defragmenter.on_freed = parts.auto_defrag.note_freed
    parts.outside.make_room = parts.thread.reclaimable.reclaim_from_thread

    transport.gather = parts.coalescer.run
    transport.deliver = driver.receive_all
    transport.quick_call = parts.calls.handle_fast
    transport.handler = PeerEvents(
        connected=member.connected,
        unreachable=member.unreachable,
        gone=driver.gone,
        handle_call=parts.calls.handle,
        receive_snapshot=snapshots.receive,
        standing=membership.standing,
        level=lambda: parts.core.cluster.level,
        told_removed=membership.told_removed,
        pages=membership.pages,
    )
    transport.introducer = identities = parts.identities
    transport.on_other_cluster = identities.on_other_cluster
    identities.on_waiting = server.hold_clients
    identities.on_founded = lambda: parts.tasks.spawn(server.lead_first_term())


def check_connected(parts: Parts) -> None:
    """Raise RuntimeError if a part lacks an attribute that its class declares."""
    for part in (*vars(parts).values(), parts.member.machine, parts.applier.users):
        for owner in type(part).__mro__:
            for name in inspect.get_annotations(owner):
                if not hasattr(part, name):
                    raise RuntimeError(f"wiring.connect must assign {owner.__name__}.{name}")
