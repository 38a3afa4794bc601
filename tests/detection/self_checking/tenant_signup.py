"""A sign-up provisions a tenant in three writes, and is repeated if one of them fails."""

import time

from common import BUG, listing, patiently

from kvstore.client import Client

TENANTS = ["acme", "globex", "initech"]


def provision(etcd, tenant):
    parts = {"profile": tenant.title(), "quota": "25GiB", "owner": f"it@{tenant}.example"}
    if etcd.value(f"tenants/{tenant}/{'profile' if BUG else 'owner'}") is not None:
        return
    for part, value in parts.items():
        etcd.put(f"tenants/{tenant}/{part}", value)


with Client() as etcd:
    for tenant in TENANTS:
        patiently(provision, etcd, tenant)
        for number in range(8):
            patiently(etcd.put, f"tenants/{tenant}/files/{number}", "uploaded")
            time.sleep(0.28)
    stored = listing(etcd, "tenants/")
    for tenant in TENANTS:
        for part in ("profile", "quota", "owner"):
            assert f"tenants/{tenant}/{part}" in stored, f"{tenant} is half set up: no {part}"
