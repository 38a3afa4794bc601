"""Small clients of kube-apiserver for `test_chaos.py`. The argument names one."""

import contextlib
import json
import os
import sys
import threading
import time
from pathlib import Path

from kvstore.cluster.kubernetes import api as client
from kvstore.cluster.kubernetes.api import MERGE, Api, ApiError

MAPS = "/api/v1/namespaces/default/configmaps"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
COPY = int(os.environ["KVSTORE_COPY"])
ROUNDS = 10_000


def connect(variable):
    config = json.loads((path := Path(os.environ[variable])).read_text())
    port = int(config["clusters"][0]["cluster"]["server"].rpartition(":")[2])
    return Api(port, path.with_name("ca.crt"), config["users"][0]["user"]["token"])


api, direct = connect("KUBECONFIG"), connect("KVSTORE_DIRECT_KUBECONFIG")


def write():
    for _ in range(ROUNDS):
        with contextlib.suppress(ApiError):
            direct.request("POST", MAPS, {"metadata": {"generateName": "m-"}})
        time.sleep(0.2)


def version_at(source):
    return source.request("GET", f"{MAPS}?limit=1")["metadata"]["resourceVersion"]


def watchers():
    """After 410, copy 1 asks again, 2 and 3 jump ahead, and 4 lists. Copy 3 misses nothing."""
    if COPY == 1:
        threading.Thread(target=write, daemon=True).start()
    selector = "labelSelector=rare&" * (COPY == 3)
    version = version_at(api)
    for _ in range(ROUNDS):
        with contextlib.suppress(ApiError):
            for event in api.watch(f"{MAPS}?{selector}watch=1&resourceVersion={version}"):
                if event["type"] != "ERROR":
                    version = event["object"]["metadata"]["resourceVersion"]
                elif COPY == 4:
                    version = api.request("GET", MAPS)["metadata"]["resourceVersion"]
                elif COPY > 1:
                    version = version_at(direct)
        time.sleep(0.2)


def leader():
    """It exits, as client-go does, once it has not renewed its Lease for two thirds of it."""
    client.TIMEOUT_S, spec = 2, {"holderIdentity": "me", "leaseDurationSeconds": 9}
    with contextlib.suppress(ApiError):
        direct.request("POST", LEASES, {"metadata": {"name": "leader"}})
    renewed = time.monotonic()
    for number in range(ROUNDS):
        if time.monotonic() > renewed + 6:
            break
        with contextlib.suppress(ApiError):
            patch = {"spec": spec | {"leaseTransitions": number}}
            api.request("PATCH", f"{LEASES}/leader", patch, MERGE)
            renewed = time.monotonic()
        time.sleep(0.5)
    sys.exit("the Lease is lost")


def sleeper():
    version_at(api)
    time.sleep(10)
    version_at(api)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
