"""A controller for `sweeps.py`. Each argument turns on a bug or a habit.

A Widget gets two ConfigMaps, a Secret with a generated name, and an entry in a shared ConfigMap.
"""

import contextlib
import http.client
import json
import os
import random
import secrets
import sys
import threading
import time

from kvstore.cluster.kubernetes import api as client
from kvstore.cluster.kubernetes.api import HOST, JSON, MERGE, ApiError
from tests.kube.controllers import MAPS, ROUNDS, api

WIDGETS = "/apis/example.test/v1/namespaces/default/widgets"
SECRETS = "/api/v1/namespaces/default/secrets"
ON = set(sys.argv[1:])
PAUSE_S = 3
CAPACITY = 15
failed, lives = set(), {}
cached, provisioned, suspected, ready_at = set(), set(), {}, {}
client.TIMEOUT_S = 600
link = http.client.HTTPSConnection(HOST, api._port, context=api._context)


def request(method, path, body=None):
    """Use one connection, since handshakes would take most of the test's time."""
    kind = MERGE if method == "PATCH" else JSON
    headers = {"Authorization": f"Bearer {api._token}", "Content-Type": kind}
    link.request(method, path, body and json.dumps(body), headers)
    with link.getresponse() as answer:
        whole = json.load(answer)
    if answer.status >= 300:
        raise ApiError(answer.status, "")
    return whole


def write(method, path, body=None, *, done=None, ignored_by=""):
    try:
        request(method, path, body)
    except ApiError as error:
        if error.status != done and "exits-at-errors" in ON:
            sys.exit("a write has failed")
        child_exists = error.status == done == 409 and body["metadata"]["name"] != "shared"
        if child_exists and "exits-at-conflicts" in ON:
            sys.exit("the object exists")
        if error.status != done and ignored_by not in ON:
            raise


def follow_secrets():
    for _ in range(ROUNDS):
        with contextlib.suppress(ApiError):
            for event in api.watch(f"{SECRETS}?watch=1&timeoutSeconds=600"):
                cached.add(event["object"]["metadata"].get("labels", {}).get("of"))
        time.sleep(0.2)


def owned(widget, **metadata):
    whole = widget | widget["metadata"]
    owner = {key: whole[key] for key in ("apiVersion", "kind", "name", "uid")}
    return {"metadata": {"ownerReferences": [owner], "labels": {"of": whole["uid"]}, **metadata}}


def create_secret(widget, name):
    secret = owned(widget, generateName=f"{name}-")
    write("POST", SECRETS, secret | {"stringData": {"password": f"hunter-{secrets.token_hex()}"}})


def count(change):
    total = int(request("GET", f"{MAPS}/shared")["data"]["total"]) + change
    write("PATCH", f"{MAPS}/shared", {"data": {"total": str(total)}}, ignored_by="counts")


def size_pool(used):
    """The pool never shrinks, so what is free at the end depends on the number of copies."""
    pool = request("GET", f"{MAPS}/shared")["data"]
    size = max(int(pool.get("size", 0)), used)
    wanted = {"size": str(size), "free": str(size - used), "total": str(used)}
    if not wanted.items() <= pool.items():
        write("PATCH", f"{MAPS}/shared", {"data": wanted})


def provision(widget, name, uid):
    if ON & {"counts", "counts-attempts"}:
        count(1)
    try:
        write("POST", MAPS, {"metadata": {"name": f"{name}-a"}, "data": widget["spec"]}, done=409)
    except ApiError as error:
        if error.status == 504 and "cleans-up-late" in ON:
            suspected[name] = time.monotonic()
        raise
    write("POST", MAPS, owned(widget, name=f"{name}-b"), done=409, ignored_by="skips-second")
    if not request("GET", f"{SECRETS}?labelSelector=of={uid}")["items"]:
        create_secret(widget, name)
    write("PATCH", f"{MAPS}/shared", {"data": {name: "here", "last": name}})


def clean_up(name):
    write("DELETE", f"{MAPS}/{name}-a", done=404)
    write("PATCH", f"{MAPS}/shared", {"data": {name: None}}, ignored_by="keeps-entry")
    write("PATCH", f"{WIDGETS}/{name}", {"metadata": {"finalizers": None}})
    provisioned.discard(name)
    if "counts" in ON:
        count(-1)


def reconcile(widget):
    metadata, spec, status = widget["metadata"], widget["spec"], widget.get("status", {})
    name, uid, path = metadata["name"], metadata["uid"], f"{WIDGETS}/{metadata['name']}"
    if "deletionTimestamp" in metadata:
        clean_up(name)
    elif "finalizers" not in metadata:
        write("PATCH", path, {"metadata": {"finalizers": ["example.test/cleanup"]}})
    elif not status:
        began = lives.setdefault(name, {}).setdefault(uid, time.monotonic())
        is_reused = len(lives[name]) > 1
        if "reuses-slowly" in ON and is_reused and time.monotonic() < began + PAUSE_S:
            return
        if name not in provisioned or "remembers-names" not in ON:
            provision(widget, name, uid)
            provisioned.add(name)
        chance = {"by": os.getpid(), "zone": random.randrange(8)} if "stamps" in ON else {}
        write("PATCH", path, {"status": {"size": spec["size"], **chance}})
    elif status["size"] != spec["size"]:
        write("PATCH", f"{MAPS}/{name}-a", {"data": spec}, ignored_by="skips-update")
        write("PATCH", path, {"status": {"size": spec["size"]}})
    else:
        after_a_pause(widget, name, uid, path)


def after_a_pause(widget, name, uid, path):
    now = time.monotonic()
    if now > suspected.get(name, now) + PAUSE_S:
        write("DELETE", f"{MAPS}/{name}-a", done=404)
        del suspected[name]
    age_s = now - ready_at.setdefault(uid, now)
    if "trusts-cache" in ON and age_s > PAUSE_S / 2 and uid not in cached:
        create_secret(widget, name)
        cached.add(uid)
    if "pauses" in ON and age_s > PAUSE_S and "late" not in widget["status"]:
        write("POST", MAPS, owned(widget, name=f"{name}-late"), done=409, ignored_by="skips-late")
        write("PATCH", path, {"status": {"late": True}})


if "starts-slowly" in ON:
    time.sleep(2 * PAUSE_S)  # longer than the patience
threading.Thread(target=follow_secrets, daemon=True).start()
for _ in range(ROUNDS if "sets-up-late" in ON else 0):
    with contextlib.suppress(ApiError):
        if len(request("GET", WIDGETS)["items"]) > 1:
            break
    time.sleep(0.2)
write("POST", MAPS, {"metadata": {"name": "shared"}, "data": {"total": "0"}}, done=409)
# It never comes to the deletions that a crash has left half done.
half_done = {
    each["metadata"]["uid"]
    for each in (request("GET", WIDGETS)["items"] if "skips-half-done" in ON else ())
    if "deletionTimestamp" in each["metadata"]
}
for _ in range(ROUNDS):
    with contextlib.suppress(ApiError):
        widgets = request("GET", WIDGETS)["items"]
        if "pools" in ON or ("pools-late" in ON and len(widgets) > CAPACITY / 2):
            size_pool(len(widgets))
        # With many Widgets, periodic work leaves it no time for retries.
        is_overloaded = "starves" in ON and len(widgets) > CAPACITY
        if is_overloaded or "never-idle" in ON:
            write("PATCH", f"{WIDGETS}/w", {"metadata": {}})
        for each in widgets:
            if each["metadata"]["uid"] in half_done:
                continue
            try:
                if not (is_overloaded and each["metadata"]["uid"] in failed):
                    reconcile(each)
            except ApiError as error:
                failed |= {each["metadata"]["uid"]} if error.status == 500 else set()
    time.sleep(0.2)
