"""A node agent keeps a leased node key and one leased key for each GPU, and prints new assignments.
Its bug is that after a lost lease it writes only the node key again, because it remembers the GPUs
as already published. The scheduler then sees a live node without devices.
"""

import random
import sys
import time
from contextlib import suppress

from kvstore.client import Client, ClientError

NODE = "gpu-node-12"
DEVICES = {"gpu0": "a100,80GiB", "gpu1": "a100,80GiB"}
published = {}


def publish_devices(etcd, lease):
    for device, description in DEVICES.items():
        if published.get(device) != description:
            etcd.put(f"/fleet/devices/{NODE}/{device}", description, lease=lease)
            published[device] = description


def session(etcd):
    with etcd.lease(ttl=5) as lease:
        etcd.put(f"/fleet/nodes/{NODE}", "ready", lease=lease)
        prefix = f"/fleet/assignments/{NODE}/"
        listing = etcd.get(prefix, prefix=True)
        print("assigned:", [kv.value for kv in listing.kvs], flush=True)
        with etcd.events(prefix, prefix=True, start_revision=listing.header.revision + 1) as events:
            while not lease.lost.is_set():
                publish_devices(etcd, lease)
                if event := events.poll(1):
                    print(event.key, "runs", event.value, flush=True)


def schedule(etcd):
    if devices := list(etcd.scan("/fleet/devices/")):
        slot = random.choice(devices).key.replace("devices", "assignments")
        etcd.put(slot, f"training-{random.randrange(10000)}")


with Client() as client:
    while True:
        with suppress(ClientError):
            (schedule if sys.argv[1:] == ["load"] else session)(client)
        time.sleep(1)
