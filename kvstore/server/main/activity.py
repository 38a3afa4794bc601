"""Detects whether a member has clients. An idle follower can receive its entries in batches.

Open connections prove nothing, because health checks and idle clients keep theirs open.
"""

import math
from typing import Final

from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.node.member import Member
from kvstore.server.watch.hub import WatchHub

IDLE_S: Final = 0.3
"""Seconds without a KV call after which a member without watches counts as idle."""


class ClientActivity:
    """Samples the call counters. Heartbeats trigger `has_clients` several times a second."""

    def __init__(self, router: GrpcRouter, hub: WatchHub, member: Member) -> None:
        self._methods = [m for m in router.methods.values() if m.service == "etcdserverpb.KV"]
        self._hub = hub
        self._member = member
        self._calls = 0
        self._idle_at = -math.inf

    def has_clients(self) -> bool:
        calls = 0
        for method in self._methods:
            calls += method.started
        if calls != self._calls:
            self._calls = calls
            self._idle_at = self._member.now + IDLE_S
        return self._member.now < self._idle_at or bool(self._hub.streams)
