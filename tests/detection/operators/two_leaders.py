"""The official client's election, as it comes. A renewal that hangs leaves the leader leading."""

import contextlib
import time

from support import ERRORS, FIXED, LEASE_S, LeaseLock, elect, violation

STEP_S = 0.1


class Lock(LeaseLock):
    steps = 0
    """The ticks since the last renewal. Unlike a clock, they stop while the process is frozen."""

    def update(self, *arguments, **options):
        if renewed := super().update(*arguments, **options):
            self.steps = 0
        return renewed


def lead(lock, over):
    while not over.wait(STEP_S):
        lock.steps += 1
        if lock.steps * STEP_S > LEASE_S + 2:
            violation("it still leads, 2 s after its Lease has expired")


while True:
    with contextlib.suppress(*ERRORS):
        elect(lead, timeouts=FIXED, lock_class=Lock)
    time.sleep(1)
