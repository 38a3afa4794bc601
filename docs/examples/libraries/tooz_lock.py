"""Takes turns at a job under a lock of tooz. Run it with --copies 2."""

import os
import time

from tooz import coordination

ENDPOINT = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0]
URL = f"etcd3+http://{ENDPOINT}?api_version=v3&timeout=3"  # The timeout is also the TTL.
NAME = f"copy-{os.environ['KVSTORE_COPY']}".encode()

coordinator = coordination.get_coordinator(URL, NAME)
while True:
    try:
        if not coordinator.is_started:
            coordinator.start(start_heart=True)
        with coordinator.get_lock(b"backup"):
            print("making a backup", flush=True)
            time.sleep(0.2)
    except Exception as error:  # The library also lets errors of etcd3gw and requests through.
        print(f"failed: {error!r}", flush=True)
    time.sleep(0.3)
