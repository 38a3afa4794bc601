"""A newsletter goes through a queue, and each subscriber must get it once."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from common import BUG, PAUSE_S, attempts, listing, patiently

from kvstore.client import Client, ClientError, Put

SUBSCRIBERS = [f"reader{number}@example.org" for number in range(16)]


def submit():
    with Client() as etcd:
        outbox = etcd.queue("outbox")
        for address in SUBSCRIBERS:
            patiently(outbox.put, address, id=None if BUG else address)
            time.sleep(0.4)


def send_next(outbox):
    try:
        with outbox.claim(timeout_s=1) as job:
            job.complete(then=Put(f"sent/{job.number}", job.payload))
    except ClientError:  # No job came, or it returns to the queue.
        time.sleep(PAUSE_S)


with Client() as etcd, ThreadPoolExecutor() as pool:
    submission, outbox = pool.submit(submit), etcd.queue("outbox")
    for _ in attempts():
        if submission.done() and not patiently(outbox.count):
            break
        send_next(outbox)
    submission.result()
    copies = Counter(listing(etcd, "sent/").values())
    for address in SUBSCRIBERS:
        assert copies[address] == 1, f"{address} got {copies[address]} copies of the newsletter"
