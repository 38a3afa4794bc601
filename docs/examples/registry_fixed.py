"""Registers a service under a lease, and checks that it can be found. Argument: seconds."""

import sys
import time

from kvstore.client import Client, ClientError

END = time.monotonic() + float(sys.argv[1] if sys.argv[1:] else 60)

with Client(timeout_s=2) as etcd:
    lease, misses = None, 0
    while time.monotonic() < END:
        try:
            if lease is None or lease.lost.is_set():  # An expired lease never comes back.
                granted = etcd.lease(ttl=3)  # renewed in the background
                etcd.put("services/web", "port 8080", lease=granted)
                lease = granted
            misses = 0 if etcd.value("services/web") else misses + 1
        except ClientError as error:
            print(error)
        if misses == 25:
            sys.exit("the service runs, but has not been registered for 5 s")
        time.sleep(0.2)
