"""Ends leases early."""

from collections.abc import Callable
from typing import Any

from kvstore.api import errors
from kvstore.cluster.credentials.rpc_errors import ignoring
from kvstore.pb import rpc_pb2


def revoke(call: Callable[[str, Any], Any], lease: int) -> bool:
    """Revoke a lease through a member, and return whether it still existed."""
    with ignoring(errors.LEASE_NOT_FOUND):
        call("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=lease))
        return True
    return False
