"""A Kubernetes controller that gives each order one receipt. Argument: seconds."""

import sys
import threading
import time
from collections import Counter
from contextlib import suppress

from kubernetes import client, config, watch
from urllib3.exceptions import HTTPError

END = time.monotonic() + float(sys.argv[1] if sys.argv[1:] else 60)
config.load_kube_config()
api = client.CoreV1Api()


def reconcile(order: client.V1ObjectMeta) -> None:
    owner = {"apiVersion": "v1", "kind": "ConfigMap", "name": order.name, "uid": order.uid}
    metadata = {"labels": {"order": order.name}, "ownerReferences": [owner]}
    # The name follows from the order, so a second try finds the receipt of the first.
    metadata["name"] = f"{order.name}-receipt"
    try:
        api.create_namespaced_config_map("default", {"metadata": metadata})
    except client.ApiException as error:
        if error.status != 409:
            raise
    done = {"metadata": {"labels": {"state": "done"}}}
    api.patch_namespaced_config_map(order.name, "default", done)


def customer() -> None:
    while threading.main_thread().is_alive():
        with suppress(client.ApiException, HTTPError):
            new = {"metadata": {"generateName": "order-", "labels": {"state": "new"}}}
            api.create_namespaced_config_map("default", new)
        time.sleep(0.2)


threading.Thread(target=customer).start()
list_maps = api.list_namespaced_config_map
while time.monotonic() < END:
    try:
        receipts = list_maps("default", label_selector="order").items
        for order, count in Counter(each.metadata.labels["order"] for each in receipts).items():
            if count > 1:
                sys.exit(f"{order} has {count} receipts")
        for event in watch.Watch().stream(
            list_maps, "default", label_selector="state=new", timeout_seconds=1
        ):
            if event["type"] == "ADDED":
                reconcile(event["object"].metadata)
    except (client.ApiException, HTTPError) as error:
        print(str(error).partition("\n")[0])
        time.sleep(0.2)  # the orders that are still new come again
