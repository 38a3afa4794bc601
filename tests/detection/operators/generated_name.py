"""A kopf operator gives each Widget one ConfigMap. The bug: the child's name is generated."""

import collections
import time

import kopf
from support import FIXED, SPACE, client, core, in_background, until_done, violation

WIDGETS = ("example.test", "v1", SPACE, "widgets")


@kopf.on.create("example.test", "v1", "widgets", backoff=1)
def add_child(name, **_):
    named = {"name": name} if FIXED else {"generateName": f"{name}-"}
    child = {"metadata": {"labels": {"widget": name}, **named}}
    try:
        core.create_namespaced_config_map(SPACE, child, _request_timeout=10)
    except client.ApiException as error:
        if error.status != 409:
            raise kopf.TemporaryError(error.reason, delay=1) from None


def use_widgets():
    create = client.CustomObjectsApi().create_namespaced_custom_object
    while True:
        metadata = {"name": f"widget-{time.time_ns()}"}
        widget = {"apiVersion": "example.test/v1", "kind": "Widget", "metadata": metadata}
        until_done(create, *WIDGETS, widget, unless=409)
        children = until_done(core.list_namespaced_config_map, SPACE, label_selector="widget")
        owners = collections.Counter(each.metadata.labels["widget"] for each in children.items)
        for name, number in owners.items():
            if number > 1:
                violation(f"{name} has {number} children")
        time.sleep(1)


in_background(use_widgets)
kopf.run(standalone=True, namespaces=[SPACE])
