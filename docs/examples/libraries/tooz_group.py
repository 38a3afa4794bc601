"""Joins a group of tooz, and keeps listing its members. Run it with --copies 2."""

import os
import time
from contextlib import suppress

from tooz import coordination

ENDPOINT = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0]
URL = f"etcd3+http://{ENDPOINT}?api_version=v3&timeout=3"  # The timeout is also the TTL.
NAME = f"copy-{os.environ['KVSTORE_COPY']}".encode()
GROUP = b"agents"

coordinator = coordination.get_coordinator(URL, NAME)
joined = False
while True:
    try:
        if not coordinator.is_started:
            coordinator.start(start_heart=True)
        if not joined:
            with suppress(coordination.MemberAlreadyExist):  # after a lost answer
                coordinator.join_group_create(GROUP)
            joined = True
        print("members:", sorted(coordinator.get_members(GROUP).get()), flush=True)
    except Exception as error:  # The library also lets errors of etcd3gw and requests through.
        print(f"failed: {error!r}", flush=True)
    time.sleep(0.5)
