"""A cache follows sessions that come and go. The bug: after 410 it keeps what it has."""

import itertools
import time

from kubernetes import watch
from support import ERRORS, FIXED, SPACE, core, in_background, until_done, violation

OPEN = 2
"""Sessions that exist at a time."""


def come_and_go():
    for number in itertools.count():
        session = {"metadata": {"name": f"s{number}", "labels": {"session": "true"}}}
        until_done(core.create_namespaced_config_map, SPACE, session, unless=409)
        until_done(core.delete_namespaced_config_map, f"s{number - OPEN}", SPACE, unless=404)
        time.sleep(0.3)


sessions, version = set(), None
in_background(come_and_go)
while True:
    if version is None:
        listed = until_done(core.list_namespaced_config_map, SPACE, label_selector="session")
        version = listed.metadata.resource_version
        if FIXED:
            sessions.clear()
        sessions |= {int(each.metadata.name[1:]) for each in listed.items}
    try:
        options = {"label_selector": "session", "resource_version": version}
        for event in watch.Watch().stream(core.list_namespaced_config_map, SPACE, **options):
            metadata = event["object"].metadata
            number, version = int(metadata.name[1:]), metadata.resource_version
            (sessions.discard if event["type"] == "DELETED" else sessions.add)(number)
            if max(sessions) - min(sessions) > OPEN:
                violation(f"the cache still has the deleted session {min(sessions)}")
    except ERRORS as error:
        version = None if getattr(error, "status", None) == 410 else version
        time.sleep(0.2)
