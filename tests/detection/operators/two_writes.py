"""Each account gets a Secret and is marked as ready. The bug: the mark comes first."""

import time

from support import FIXED, SPACE, core, until_done, violation


def names(list_objects, label):
    found = until_done(list_objects, SPACE, label_selector=label)
    return {each.metadata.name for each in found.items}


def mark(name):
    ready = {"metadata": {"labels": {"state": "ready"}}}
    until_done(core.patch_namespaced_config_map, name, SPACE, ready)


def add_secret(name):
    secret = {"metadata": {"name": name, "labels": {"account": "true"}}}
    until_done(core.create_namespaced_secret, SPACE, secret, unless=409)


while True:
    ready = names(core.list_namespaced_config_map, "state=ready")
    for name in ready - names(core.list_namespaced_secret, "account"):
        violation(f"{name} is ready, but has no Secret")
    account = {"metadata": {"name": f"account-{time.time_ns()}", "labels": {"state": "new"}}}
    until_done(core.create_namespaced_config_map, SPACE, account, unless=409)
    for name in names(core.list_namespaced_config_map, "state=new"):
        for write in (add_secret, mark) if FIXED else (mark, add_secret):
            write(name)
    time.sleep(0.5)
