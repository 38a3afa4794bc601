"""An edge router announces itself under a lease and keeps a table of backends from a raw watch.
It lists the backends again whenever the watch ends, and announces itself again if its key is gone.
"""

import random
import sys
import threading
import time
from contextlib import closing, suppress

from kvstore.client import Client, ClientError

BACKENDS = "/edge/backends/"


class Router:
    def __init__(self, etcd):
        self.etcd, self.table, self.key = etcd, {}, "/edge/routers/fra-1"

    def announce(self):
        lease_id = 0
        while True:
            with suppress(ClientError):
                if not lease_id or self.etcd.renew_lease(lease_id).TTL <= 0:
                    lease_id = self.etcd.grant_lease(8).ID
                entry = self.etcd.entry(self.key)
                if entry is None or entry.lease != lease_id:
                    self.etcd.put(self.key, "10.4.0.11:443", lease=lease_id)
            time.sleep(2)

    def follow(self):
        listing = self.etcd.get(BACKENDS, prefix=True)
        self.table = {kv.key: kv.value for kv in listing.kvs}
        start = listing.header.revision + 1
        with closing(self.etcd.watch(BACKENDS, prefix=True, start_revision=start)) as responses:
            for response in responses:
                if response.canceled:
                    return
                for event in response.events:
                    if event.type == event.DELETE:
                        self.table.pop(event.kv.key, None)
                    else:
                        self.table[event.kv.key] = event.kv.value
                print(len(self.table), "backends", flush=True)

    def run(self):
        threading.Thread(target=self.announce, daemon=True).start()
        while True:
            with suppress(ClientError):
                self.follow()
            time.sleep(random.uniform(0.5, 2.5))


def autoscale(etcd):
    while True:
        pod = random.randrange(8)
        with suppress(ClientError):
            if random.random() < 0.3:
                etcd.delete(f"{BACKENDS}shop/pod-{pod}")
            else:
                etcd.put(f"{BACKENDS}shop/pod-{pod}", f"10.4.1.{pod + 10}:8080")
        time.sleep(0.6)


with Client() as client:
    if sys.argv[1:] == ["load"]:
        autoscale(client)
    Router(client).run()
