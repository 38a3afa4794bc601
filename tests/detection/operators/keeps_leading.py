"""A leader whose work goes on after it has lost its Lease. It asserts nothing."""

import contextlib
import itertools
import time

from support import COPY, ERRORS, FIXED, SPACE, core, elect, until_done


def lead(_, over):
    status = {"metadata": {"name": "status"}}
    until_done(core.create_namespaced_config_map, SPACE, status, unless=409)
    for number in itertools.count():
        if FIXED and over.is_set():
            return
        with contextlib.suppress(*ERRORS):
            report = {"data": {"report": f"{number} of copy {COPY}"}}
            core.patch_namespaced_config_map("status", SPACE, report, _request_timeout=1)
        time.sleep(0.5)


while True:
    elect(lead, timeouts=True)
    time.sleep(1)
