"""A web backend keeps feature flags current in a thread, and reports its status every few seconds.
Its bug is that the thread takes the end of the watch for a shutdown. When the server cancels the
watch after a compaction, the thread returns and the flags stay frozen.
"""

import json
import random
import sys
import threading
import time
from contextlib import suppress

from kvstore.client import Client, ClientError

PREFIX = "flags/storefront/"


class FlagStore(threading.Thread):
    def __init__(self, etcd):
        super().__init__(daemon=True)
        self.etcd, self.flags = etcd, {}

    def sync(self):
        snapshot = self.etcd.get(PREFIX, prefix=True)
        self.flags = {kv.key: json.loads(kv.value) for kv in snapshot.kvs}
        start = snapshot.header.revision + 1
        for response in self.etcd.watch(PREFIX, prefix=True, start_revision=start):
            for event in response.events:
                if event.type == event.DELETE:
                    self.flags.pop(event.kv.key, None)
                else:
                    self.flags[event.kv.key] = json.loads(event.kv.value)

    def run(self):
        while True:
            try:
                self.sync()
                return  # the client was closed
            except ClientError as error:
                print("flag sync failed, retrying:", error, flush=True)
                time.sleep(1)


def serve(etcd):
    store = FlagStore(etcd)
    store.start()
    while True:
        status = {"flags": len(store.flags), "seen": int(time.time())}
        with suppress(ClientError):
            etcd.json.put("status/storefront/web-3", status)
        print(status, flush=True)
        time.sleep(3)


def roll_out(etcd):
    while True:
        flag = random.choice(["new-checkout", "dark-mode", "gift-cards", "one-click"])
        with suppress(ClientError):
            etcd.json.put(PREFIX + flag, {"percent": random.randrange(0, 101, 5)})
        time.sleep(1)


with Client() as client:
    (roll_out if sys.argv[1:] == ["load"] else serve)(client)
