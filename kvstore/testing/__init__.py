"""Clusters for an application's own tests: start one, break it and heal it in ten lines.

The pytest plugin (`plugin`) provides the fixtures ``etcd`` and ``etcd_cluster``. `Cluster` does the
same without pytest.
"""

from kvstore.testing.cluster import Cluster
from kvstore.testing.links import CLIENTS, Link, Links
from kvstore.testing.processes import Member, MemberEnded, NotInTime, wait_until
from kvstore.testing.security import User

__all__ = [
    "CLIENTS",
    "Cluster",
    "Link",
    "Links",
    "Member",
    "MemberEnded",
    "NotInTime",
    "User",
    "wait_until",
]
