"""A controller for `test_compare.py`. With the argument "careless", it repeats no failed write.

Each Widget gets a Secret with a random password, and a ConfigMap that a finalizer deletes.
"""

import contextlib
import secrets
import sys
import time

from kvstore.cluster.kubernetes.api import MERGE, ApiError
from tests.kube.controllers import MAPS, ROUNDS, api

WIDGETS = "/apis/example.test/v1/namespaces/default/widgets"
SECRETS = "/api/v1/namespaces/default/secrets"
FINALIZER = "example.test/cleanup"
CARELESS = sys.argv[1] == "careless"
tried = set()


def write(method, path, body, done):
    # A Widget is reconciled again if its own patch fails, which would repair the damage.
    target = (method, path, body and body["metadata"]["name"])
    if CARELESS and target in tried:
        return
    tried.add(target)
    try:
        api.request(method, path, body)
    except ApiError as error:
        if error.status != done and not CARELESS:
            raise


def patch(metadata, **changes):
    changes["resourceVersion"] = metadata["resourceVersion"]
    return api.request("PATCH", f"{WIDGETS}/{metadata['name']}", {"metadata": changes}, MERGE)


def reconcile(widget):
    metadata, child = widget["metadata"], widget["spec"]["mapName"]
    if "deletionTimestamp" in metadata:
        write("DELETE", f"{MAPS}/{child}", None, done=404)
        patch(metadata, finalizers=None)
    elif "labels" not in metadata:
        metadata = patch(metadata, finalizers=[FINALIZER])["metadata"]
        write("POST", MAPS, {"metadata": {"name": child}, "data": {"a": "1"}}, done=409)
        owner = {key: (widget | metadata)[key] for key in ("apiVersion", "kind", "name", "uid")}
        secret = {"metadata": {"name": metadata["name"], "ownerReferences": [owner]}}
        password = {"password": f"hunter-{secrets.token_hex()}"}
        write("POST", SECRETS, secret | {"stringData": password}, done=409)
        patch(metadata, labels={"ready": "yes"})


for _ in range(ROUNDS):
    with contextlib.suppress(ApiError):
        for each in api.request("GET", WIDGETS)["items"]:
            with contextlib.suppress(ApiError):
                reconcile(each)
    time.sleep(0.1)
