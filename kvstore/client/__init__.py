"""A client for any etcd v3 server: `Client` for threads, `AsyncClient` for asyncio.

    with Client("127.0.0.1:2379,127.0.0.1:22379") as etcd:
        etcd.put("greeting", "hello")
        print(etcd.value("greeting"))

It fails over between members, and never repeats a write whose outcome is unknown. `runtime`
explains how the two clients share their logic.
"""

from kvstore.client.async_client import AsyncClient
from kvstore.client.blocking import (
    KV,
    Client,
    Election,
    Job,
    Leadership,
    Lease,
    Lock,
    Loss,
    Mirror,
    Queue,
    Registration,
    Watcher,
)
from kvstore.client.channels import OPTIONS, Rpcs, Tls, open_channel
from kvstore.client.election import AsyncElection, AsyncLeadership
from kvstore.client.endpoints import Endpoint, parse_endpoints
from kvstore.client.errors import (
    AuthenticationFailed,
    BarrierBroken,
    ClientError,
    Closed,
    Compacted,
    InvalidRequest,
    InvalidSetting,
    LeaseLost,
    LockLost,
    LockTimeout,
    NoSpace,
    OutcomeUnknown,
    PermissionDenied,
    ResponseTooLarge,
    RolledBack,
    Unavailable,
    Unreachable,
    WatchCanceled,
    never_sent,
)
from kvstore.client.kv import AsyncKV
from kvstore.client.lease import AsyncLease
from kvstore.client.lock import AsyncLock
from kvstore.client.loss import AsyncLoss
from kvstore.client.mirror import AsyncMirror
from kvstore.client.recipes.queue import AsyncJob, AsyncQueue
from kvstore.client.recipes.registration import AsyncRegistration
from kvstore.client.txn import Condition, Delete, Get, Key, Put, Txn, TxnResult
from kvstore.client.values import Entry, Event, prefix_end
from kvstore.client.watcher import AsyncWatcher

__all__ = [
    "KV",
    "OPTIONS",
    "AsyncClient",
    "AsyncElection",
    "AsyncJob",
    "AsyncKV",
    "AsyncLeadership",
    "AsyncLease",
    "AsyncLock",
    "AsyncLoss",
    "AsyncMirror",
    "AsyncQueue",
    "AsyncRegistration",
    "AsyncWatcher",
    "AuthenticationFailed",
    "BarrierBroken",
    "Client",
    "ClientError",
    "Closed",
    "Compacted",
    "Condition",
    "Delete",
    "Election",
    "Endpoint",
    "Entry",
    "Event",
    "Get",
    "InvalidRequest",
    "InvalidSetting",
    "Job",
    "Key",
    "Leadership",
    "Lease",
    "LeaseLost",
    "Lock",
    "LockLost",
    "LockTimeout",
    "Loss",
    "Mirror",
    "NoSpace",
    "OutcomeUnknown",
    "PermissionDenied",
    "Put",
    "Queue",
    "Registration",
    "ResponseTooLarge",
    "RolledBack",
    "Rpcs",
    "Tls",
    "Txn",
    "TxnResult",
    "Unavailable",
    "Unreachable",
    "WatchCanceled",
    "Watcher",
    "never_sent",
    "open_channel",
    "parse_endpoints",
    "prefix_end",
]
