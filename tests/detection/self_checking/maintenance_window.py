"""A patch run freezes deployments, patches each host, and lifts the freeze on its way out."""

import time
from contextlib import contextmanager

from common import BUG, listing, patiently

from kvstore.client import Client, ClientError, Key, Put

FREEZE = "/ops/deploy-freeze"
TICKET = "/ops/changes/CHG-20417"
HOSTS = [f"{role}-{number}.eu.example.net" for role in ("web", "db") for number in range(1, 8)]


@contextmanager
def frozen(etcd):
    patiently(etcd.txn, Key(TICKET).missing, then=[Put(TICKET, "begun"), Put(FREEZE, TICKET)])
    try:
        yield
    finally:
        if BUG:
            try:
                etcd.delete(FREEZE)
            except ClientError as error:
                print("clean-up failed:", error)
        else:
            patiently(etcd.delete, FREEZE)


with Client() as etcd:
    with frozen(etcd):
        for host in HOSTS:
            time.sleep(0.45)
            patiently(etcd.put, f"/ops/hosts/{host}/kernel", "6.12.9")
    assert len(listing(etcd, "/ops/hosts/")) == len(HOSTS), "a host was not patched"
    assert patiently(etcd.value, FREEZE) is None, "deployments are still frozen"
