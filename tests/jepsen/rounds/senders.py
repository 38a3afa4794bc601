"""For each RPC, a workload or a fault of a server test that sends it."""

from typing import Final

from kvstore.api.rpcs import rpcs_of
from kvstore.pb import election_pb2, lock_pb2, rpc_pb2

ALL_RPCS: Final = tuple(
    f"{service.full_name.removeprefix('etcdserverpb.')}/{rpc.name}"
    for file in (rpc_pb2, lock_pb2, election_pb2)
    for service in file.DESCRIPTOR.services_by_name.values()
    for rpc in rpcs_of(service.full_name)
)
ONLY_IN_EPISODES: Final = (
    "Auth/AuthEnable",
    "Auth/AuthDisable",
    "Cluster/MemberUpdate",
    "Maintenance/Hash",
    "Maintenance/Downgrade",
)
SENT: Final = tuple(rpc for rpc in ALL_RPCS if rpc not in ONLY_IN_EPISODES)

BY_FAULT: Final = {
    "KV/Compact": "compact",
    "Maintenance/Status": "compact",
    "Maintenance/HashKV": "compact",  # the comparison after any fault
    "Maintenance/Defragment": "kill-in-defragment",
    "Maintenance/Snapshot": "snapshot-restore",
    "Maintenance/MoveLeader": "move-leader",
    "Cluster/MemberAdd": "add-member",
    "Cluster/MemberPromote": "add-member",
    "Cluster/MemberRemove": "add-member",
}
_WORKLOADS: Final = {
    "KV": "requests",
    "Watch": "watch",
    "Lease/LeaseKeepAlive": "keepalive",
    "Auth/Authenticate": "users",
    "Auth/UserChangePassword": "users",
    "v3lockpb.Lock": "lock-service",
    "v3electionpb.Election": "election",
}
"""An RPC or a whole service -> its workload, unless that is ``metadata``."""
BY_WORKLOAD: Final = {
    rpc: _WORKLOADS.get(rpc) or _WORKLOADS.get(rpc.partition("/")[0], "metadata")
    for rpc in SENT
    if rpc not in BY_FAULT
}
