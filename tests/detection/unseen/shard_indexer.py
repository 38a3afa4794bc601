"""Search indexers share four shards, each owned through a leased key and fed by its own watch.
After any error a worker gives the shard up, and any copy with room takes it and lists it again.
"""

import os
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from kvstore.client import Client, ClientError, Key, Put

SHARDS, CAPACITY = 4, 3
etcd = Client()


def own(shard):
    owner, docs = f"search/owners/{shard}", f"search/docs/{shard}/"
    with etcd.lease(ttl=5) as lease:
        claim = etcd.txn(Key(owner).missing, then=Put(owner, f"idx-{os.getpid()}", lease=lease))
        if not claim:
            return
        mine = Key(owner).create_revision == claim.revision
        listing = etcd.get(docs, prefix=True)
        index = {kv.key.decode(): kv.value.decode() for kv in listing.kvs}
        with etcd.events(docs, prefix=True, start_revision=listing.header.revision + 1) as feed:
            while not lease.lost.is_set():
                if event := feed.poll(0.5):
                    index[event.key] = event.value
                    checkpoint = Put(f"search/checkpoints/{shard}", str(event.revision))
                    if not etcd.txn(mine, then=checkpoint):
                        return


def slot():
    while True:
        try:
            owners = {entry.key for entry in etcd.scan("search/owners/")}
            if free := [n for n in range(SHARDS) if f"search/owners/{n}" not in owners]:
                own(random.choice(free))
        except ClientError as error:
            print("giving up:", error, flush=True)
        time.sleep(random.uniform(1, 2.5))


def edit_documents():
    while True:
        doc = random.randrange(40)
        with suppress(ClientError):
            etcd.put(f"search/docs/{doc % SHARDS}/article-{doc}", f"edited {time.ctime()}")
        time.sleep(0.4)


if sys.argv[1:] == ["load"]:
    edit_documents()
with ThreadPoolExecutor(CAPACITY) as pool:
    for _ in range(CAPACITY):
        pool.submit(slot)
