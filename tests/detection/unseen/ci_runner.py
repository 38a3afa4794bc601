"""A CI runner takes queued builds, and holds a leased key and a cancel watch for each as it runs.
After any etcd error it gives the build up and marks it as failed, so that its author can rerun it.
"""

import random
import sys
import time
import uuid
from contextlib import suppress

from kvstore.client import Client, ClientError, Delete, Key, Put


def build(etcd, name, seconds):
    with etcd.lease(ttl=5) as lease:
        etcd.put(f"/ci/running/{name}", "runner-linux-1", lease=lease)
        cancel = etcd.get(f"/ci/cancel/{name}")
        if cancel.kvs:
            return "canceled"
        with etcd.events(f"/ci/cancel/{name}", start_revision=cancel.header.revision + 1) as events:
            for step in range(seconds):
                if events.poll(1):
                    return "canceled"
                if lease.lost.is_set():
                    return "failed: runner lost"
                etcd.put(f"/ci/running/{name}", f"runner-linux-1 step {step}", lease=lease)
    return "passed"


def run_next(etcd):
    for kv in etcd.get("/ci/queue/", prefix=True, limit=1).kvs:
        name = kv.key.decode().rpartition("/")[2]
        try:
            result = build(etcd, name, int(kv.value))
        except ClientError as error:
            result = f"failed: {type(error).__name__}"
        print(name, result, flush=True)
        finish = [Delete(kv.key), Delete(f"/ci/cancel/{name}"), Put(f"/ci/results/{name}", result)]
        while True:
            with suppress(ClientError):
                etcd.txn(Key(kv.key).exists, then=finish)
                return
            time.sleep(1)


def push(etcd):
    name = f"{int(time.time())}-{uuid.uuid4().hex[:7]}"
    etcd.put(f"/ci/queue/{name}", str(random.randint(3, 12)))
    time.sleep(random.uniform(2, 12))
    if random.random() < 0.2:
        etcd.txn(Key(f"/ci/queue/{name}").exists, then=Put(f"/ci/cancel/{name}", "superseded"))


with Client() as client:
    while True:
        with suppress(ClientError):
            (push if sys.argv[1:] == ["load"] else run_next)(client)
        time.sleep(0.5)
