"""At each start, a service stores defaults for the settings that the operator has not chosen."""

import time

from common import BUG, patiently

from kvstore.client import Client, ClientError

RETENTION = "archiver.retention_days"
DEFAULTS = {RETENTION: "7", "archiver.codec": "zstd"}


def read_setting(etcd, key):
    if not BUG:
        return patiently(etcd.value, key)
    try:
        return etcd.value(key)
    except ClientError:
        return None


def run_service(hours):
    with Client(timeout_s=1.5) as etcd:
        for key, default in DEFAULTS.items():
            if read_setting(etcd, key) is None:
                patiently(etcd.put, key, default)
        for hour in hours:
            patiently(etcd.put, f"archive.2026-03-14T{hour:02}", "stored")
            time.sleep(0.3)


with Client() as operator:
    patiently(operator.put, RETENTION, "365")
    run_service(range(12))
    run_service(range(12, 24))
    days = patiently(operator.value, RETENTION)
    assert days == "365", f"the operator's retention was reset to {days} days"
