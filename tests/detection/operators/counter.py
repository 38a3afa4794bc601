"""The leader increments a counter. The bug: its write has no resourceVersion."""

import contextlib

from support import ERRORS, FIXED, SPACE, core, elect, until_done, violation


def lead(_, over):
    written = 0
    while not over.wait(0.2):
        with contextlib.suppress(*ERRORS):
            counter = core.read_namespaced_config_map("counter", SPACE, _request_timeout=2)
            if (value := int(counter.data["value"])) < written:
                violation(f"the counter went back from {written} to {value}")
            counter.data["value"] = str(value + 1)
            if not FIXED:
                counter.metadata.resource_version = None
            core.replace_namespaced_config_map("counter", SPACE, counter, _request_timeout=2)
            written = value + 1


first = {"metadata": {"name": "counter"}, "data": {"value": "0"}}
until_done(core.create_namespaced_config_map, SPACE, first, unless=409)
while True:
    elect(lead, timeouts=True)
