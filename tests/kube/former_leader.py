"""A leader for `test_former_leader.py`. With "bug", it works on after it has lost its Lease."""

import contextlib
import os
import sys
import time

from kvstore.cluster.kubernetes import api as client
from kvstore.cluster.kubernetes.api import MERGE, ApiError
from tests.kube.controllers import COPY, LEASES, MAPS, ROUNDS, api

LEASE_S = 3
SPEC = {"holderIdentity": f"{COPY}-{os.getpid()}", "leaseDurationSeconds": LEASE_S}


def main(twin):
    client.TIMEOUT_S = 1
    seen, seen_at, leads_until = "", 0.0, 0.0
    for number in range(ROUNDS):
        time.sleep(0.2)
        now = time.monotonic()
        with contextlib.suppress(ApiError):
            lease = api.request("GET", f"{LEASES}/leader")
            if (version := lease["metadata"]["resourceVersion"]) != seen:
                seen, seen_at = version, time.monotonic()
            holder = lease["spec"].get("holderIdentity")
            if holder in (None, SPEC["holderIdentity"]) or now > seen_at + LEASE_S:
                lease["spec"] = SPEC | {"leaseTransitions": number}
                api.request("PUT", f"{LEASES}/leader", lease)
                leads_until = now + LEASE_S
        if time.monotonic() < leads_until or (leads_until and twin == "bug"):
            with contextlib.suppress(ApiError):
                api.request("PATCH", f"{MAPS}/work", {"data": {"by": f"{COPY} {number}"}}, MERGE)


if __name__ == "__main__":
    main(sys.argv[1])
