"""A shipper forwards audit records from a watch, and drains the watch before it stops."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from common import BUG, PAUSE_S, attempts, listing, patiently

from kvstore.client import Client, ClientError

PREFIX = "audit|"
RECORDS = 18


def write_records():
    with Client() as etcd:
        for number in range(RECORDS):
            time.sleep(0.35)
            patiently(etcd.put, f"{PREFIX}login|{number:04}", "granted")


def ship(etcd, writer):
    shipped = set()

    def is_drained():
        return writer.done() and (BUG or shipped >= listing(etcd, PREFIX).keys())

    for _ in attempts():
        response = patiently(etcd.get, PREFIX, prefix=True, keys_only=True)
        shipped.update(kv.key.decode() for kv in response.kvs)
        start = response.header.revision + 1
        with suppress(ClientError), etcd.events(PREFIX, prefix=True, start_revision=start) as watch:
            for _ in attempts():
                if event := watch.poll(1.5):
                    shipped.add(event.key)
                elif is_drained():
                    return shipped
        time.sleep(PAUSE_S)
    return shipped


with Client() as etcd, ThreadPoolExecutor() as pool:
    writer = pool.submit(write_records)
    shipped = ship(etcd, writer)
    writer.result()
    assert len(shipped) == RECORDS, f"audit records were not shipped: {RECORDS - len(shipped)}"
