"""The workloads that clients can run, by name."""

from collections import ChainMap
from collections.abc import Mapping

from jepsen.workloads.append import Append
from jepsen.workloads.base import Workload
from jepsen.workloads.burst import Burst
from jepsen.workloads.expiry import Expiry
from jepsen.workloads.keepalive import KeepAlive
from jepsen.workloads.kube import Kube
from jepsen.workloads.leases import Lease, Lock
from jepsen.workloads.metadata import Metadata
from jepsen.workloads.queues import Election, LockService
from jepsen.workloads.ranges import Ranges
from jepsen.workloads.register import Register
from jepsen.workloads.requests import Requests
from jepsen.workloads.sets import Bank, Set
from jepsen.workloads.users import Users
from jepsen.workloads.watch import Watch
from jepsen.workloads.watchers import Watchers

WORKLOADS: dict[str, type[Workload]] = {
    kind.name: kind
    for kind in (
        Register, Append, Set, Bank, Watch, Lease, Lock, Kube, Burst, Expiry, LockService, Election,
        Watchers, Requests, KeepAlive, Metadata, Ranges,
    )
}  # fmt: skip
ALL_WORKLOADS: Mapping[str, type[Workload]] = ChainMap({Users.name: Users}, WORKLOADS)
"""`WORKLOADS`, and the workload that needs authentication."""

__all__ = ["WORKLOADS", "Workload"]
