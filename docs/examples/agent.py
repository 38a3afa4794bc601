"""A service that reads its endpoints from a file, and leaves every error to its supervisor."""

import sys
from pathlib import Path

from kvstore.client import Client

with Client(Path(sys.argv[1]).read_text().strip().split(",")) as etcd:
    name = etcd.value("agent/name") or sys.exit("the key agent/name is not set")
    with etcd.lease(ttl=5) as lease:
        etcd.put(f"agents/{name}", "up", lease=lease)
        lease.lost.wait()
        sys.exit("the lease has ended")
