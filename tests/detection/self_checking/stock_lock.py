"""Two clerks book deliveries into one stock count, under a lock."""

import time
from concurrent.futures import ThreadPoolExecutor

from common import BUG, PAUSE_S, attempts, patiently

from kvstore.client import Client, ClientError, Key, Put

STOCK = "warehouse/bolts-m8/count"
CLERKS = ["amir", "bea"]
DELIVERIES, SIZE = 6, 50


def book(etcd, note):
    with etcd.lock("locks/bolts-m8", timeout_s=20) as lock:
        count = int(lock.value(STOCK) or 0)
        time.sleep(0.5)
        writer = etcd if BUG else lock
        booking = [Put(STOCK, str(count + SIZE)), Put(note)]
        patiently(writer.txn, Key(note).missing, then=booking)


def work(clerk):
    with Client() as etcd:
        for number in range(DELIVERIES):
            for _ in attempts():
                try:
                    book(etcd, f"warehouse/notes/{clerk}-{number}")
                    break
                except ClientError as error:
                    print(clerk, "starts over:", error, flush=True)
                    time.sleep(PAUSE_S)


with ThreadPoolExecutor() as pool:
    list(pool.map(work, CLERKS))
with Client() as etcd:
    count, delivered = int(patiently(etcd.value, STOCK)), len(CLERKS) * DELIVERIES * SIZE
    assert count == delivered, f"stock went missing: {delivered} delivered, {count} booked"
