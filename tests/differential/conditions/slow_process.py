"""Slows a member with SIGSTOP and SIGCONT, as a CPU quota or a crowded hypervisor would."""

import contextlib
import os
import random
import signal
import threading

from kvstore.cluster.processes.launch import Member

RUN_PER_PAUSE = (0.25, 0.75)
"""How long a process runs, as a share of a pause. It varies, so that members drift apart."""


class SlowProcess:
    """Pauses the present and all later processes of a member, until `close`."""

    def __init__(self, member: Member, pause_s: float, seed: int) -> None:
        self.pauses = 0
        self._member, self._pause_s = member, pause_s
        self._random = random.Random(f"{seed} {member.name}")
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._cycle, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        self._thread.join()

    def _cycle(self) -> None:
        while not self._closed.wait(self._pause_s * self._random.uniform(*RUN_PER_PAUSE)):
            self.pauses += self._signal(signal.SIGSTOP)
            self._closed.wait(self._pause_s)
            self._signal(signal.SIGCONT)

    def _signal(self, number: int) -> bool:
        # `Member.signal` takes milliseconds, and would hide the member from `Fleet.read_lists`.
        process = self._member.process
        if process is not None and process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(os.getpgid(process.pid), number)
                return True
        return False
