"""Changes a setting, and follows it with a watch of etcd3gw."""

import os
import threading
import time

from etcd3gw.client import Etcd3Client

HOST, _, PORT = os.environ["ETCDCTL_ENDPOINTS"].split(",")[0].rpartition(":")


def follow(etcd: Etcd3Client) -> None:
    events, cancel = etcd.watch("settings/rate")
    try:
        # The read comes second, so that no change falls between it and the watch.
        print("the rate is", etcd.get("settings/rate"), flush=True)
        for event in events:
            print("the rate is now", event["kv"]["value"], flush=True)
    finally:
        cancel()


def change(etcd: Etcd3Client) -> None:
    etcd.put("settings/rate", str(time.time()))


def forever(step) -> None:
    etcd = Etcd3Client(HOST, int(PORT), timeout=2, api_path="/v3/")
    while True:
        try:
            step(etcd)
        except Exception as error:  # The library also lets errors of requests through.
            print(f"{step.__name__} failed: {error!r}", flush=True)
        time.sleep(0.3)


threading.Thread(target=forever, args=(follow,), daemon=True).start()
forever(change)
