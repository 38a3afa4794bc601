"""A rollout stages a release, probes it, and then points the live alias at it."""

import time

from common import BUG, patiently

from kvstore.client import Client, ClientError

LIVE = "/apps/checkout/live"
OLD, NEW = "/apps/checkout/releases/v4.1.0", "/apps/checkout/releases/v4.2.0"


def probe(etcd, times):
    for _ in range(times):
        release = patiently(etcd.value, LIVE)
        assert patiently(etcd.json.value, release), f"the live release is missing: {release}"
        time.sleep(0.35)


def promote(etcd):
    if not BUG:
        patiently(etcd.compare_and_swap, LIVE, OLD, NEW)
        return
    try:
        etcd.compare_and_swap(LIVE, OLD, NEW)
    except ClientError as error:
        print("promotion failed, abandoning the rollout:", error)
        patiently(etcd.delete, NEW)


with Client() as etcd:
    patiently(etcd.json.put, OLD, {"image": "checkout:4.1.0", "replicas": 6})
    patiently(etcd.compare_and_swap, LIVE, None, OLD)
    probe(etcd, 5)
    patiently(etcd.json.put, NEW, {"image": "checkout:4.2.0", "replicas": 6})
    probe(etcd, 9)
    promote(etcd)
    probe(etcd, 5)
