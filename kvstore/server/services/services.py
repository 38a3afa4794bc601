"""The gRPC services of a member, registered from their protobuf descriptors."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from kvstore.api.rpcs import rpcs_of
from kvstore.server.apply.parse import parse_txn
from kvstore.server.client_port.calls import StreamKind, Timing
from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.config.config import Config
from kvstore.server.services import monitor
from kvstore.server.services.auth import AuthService
from kvstore.server.services.cluster import ClusterService
from kvstore.server.services.core import Core
from kvstore.server.services.downgrade import DowngradeService
from kvstore.server.services.election import ElectionService
from kvstore.server.services.health import HealthService
from kvstore.server.services.kv import KVService
from kvstore.server.services.lease import LeaseService
from kvstore.server.services.lock import LockService
from kvstore.server.services.maintenance import MaintenanceService
from kvstore.server.services.queue import WaitQueues
from kvstore.server.services.range_stream import RangeStreamService
from kvstore.server.services.snapshot import SnapshotService
from kvstore.server.services.watch import WatchService

RANGE_PATH: Final = "/etcdserverpb.KV/Range"
PUT_PATH: Final = "/etcdserverpb.KV/Put"
TXN_PATH: Final = "/etcdserverpb.KV/Txn"

ON_LEARNER: Final[dict[str, Callable[[Any], bool]]] = {
    "/etcdserverpb.Maintenance/Status": lambda request: True,
    "/etcdserverpb.Maintenance/Snapshot": lambda stream: True,
    monitor.PATH: lambda stream: True,
    RANGE_PATH: lambda request: bool(request.serializable),
}
"""Requests that a learner serves; it refuses all others (GEN-15)."""
WAITING: Final = frozenset({"Lock", "Campaign"})
"""Unary RPCs that wait for other clients."""
PIPELINED: Final = frozenset({"LeaseKeepAlive"})
"""Streams in which each request gets one response."""

_WORD = re.compile(r"(?<=[a-z])(?=[A-Z])")


@dataclass(slots=True)
class Services:
    kv: KVService
    lease: LeaseService
    cluster: ClusterService
    maintenance: MaintenanceService
    snapshot: SnapshotService
    health: HealthService


def register_services(router: GrpcRouter, config: Config, core: Core, services: Services) -> None:
    queues = WaitQueues(core, services.kv, services.lease)
    register(router, "KV", services.kv, RangeStreamService(core))
    watches = WatchService(core)
    register(router, "Watch", watches)
    register(router, "Lease", services.lease)
    register(router, "Cluster", services.cluster)
    register(router, "Maintenance", services.maintenance, DowngradeService(core), services.snapshot)
    register(router, "Auth", AuthService(core, config.bcrypt_cost))
    register(router, "v3lockpb.Lock", LockService(core, queues))
    register(router, "v3electionpb.Election", ElectionService(core, queues))
    register(router, "grpc.health.v1.Health", services.health)
    register(router, "kvstorepb.Monitor", monitor.MonitorService(core, router, watches))
    # This parser counts the operations in the raw bytes, before it builds any messages.
    router.methods[TXN_PATH].parse = partial(parse_txn, max_txn_ops=core.max_txn_ops)
    router.methods[TXN_PATH].fast_path = services.kv.fast_txn
    router.methods[RANGE_PATH].fast_path = services.kv.fast_get
    router.methods[PUT_PATH].fast_path = services.kv.fast_put
    for path, allowed in ON_LEARNER.items():
        router.methods[path].on_learner = allowed
    for path, method in router.methods.items():
        if path == RANGE_PATH or config.metrics == "extensive":
            method.timing = Timing()


def register(router: GrpcRouter, service: str, *parts: object) -> None:
    """Serve each RPC of a service with the method of the same name (``HashKV``: ``hash_kv``).

    Args:
        service: as for `rpcs_of`.
        parts: the first one that has the method serves the RPC.
    """
    for rpc in rpcs_of(service):
        name = _WORD.sub("_", rpc.name).lower()
        methods = (getattr(part, name) for part in parts if hasattr(part, name))
        handler: Any = next(methods, None)
        if handler is None:
            raise TypeError(f"no part serves {rpc.path}")
        parse = rpc.request.FromString
        if rpc.name in WAITING:
            router.waiting_unary(rpc.path, parse, handler)
        elif rpc.name in PIPELINED:
            router.pipelined(rpc.path, parse, handler)
        elif rpc.server_streaming:
            kind: StreamKind = "bidi_stream" if rpc.client_streaming else "server_stream"
            router.stream(rpc.path, parse, handler, kind=kind)
        else:
            router.unary(rpc.path, parse, handler)
