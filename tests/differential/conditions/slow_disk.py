"""Delays the syncs of any program from its start, through seccomp_unotify(2).

A preloaded library would miss etcd, because Go makes its own system calls. Both servers call fsync
and fdatasync. LMDB also writes its meta page to a descriptor with O_DSYNC, which counts as a sync.

The trade-off: kvstore does not use io_uring under a seccomp filter, so a thread writes its log.
"""

import contextlib
import ctypes
import os
import platform
import re
import select
import struct
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kvstore.system import needs_linux
from kvstore.system.libc import LIBC
from kvstore.system.posix import fcntl

_PWRITE, _FSYNC, _FDATASYNC, _SECCOMP = 18, 74, 75, 317
"""System call numbers on x86-64."""
_PR_SET_NO_NEW_PRIVS, _SET_MODE_FILTER = 38, 1
_NEW_LISTENER, _WAIT_KILLABLE = 1 << 3, 1 << 5
"""With the second flag, only a fatal signal interrupts a held sync."""
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000
_RECEIVE, _SEND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_NOTIFICATION = struct.Struct("=QI4xi12xQ40x")
"""Of ``struct seccomp_notif``: the id, the thread, the system call and its first argument."""
_RESPONSE = struct.Struct("=Q12xI")
"""Of ``struct seccomp_notif_resp``: the id and the flags."""
_POLL_S = 0.1


def why_unavailable() -> str:
    """Return why this machine cannot delay syncs, or "" if it can."""
    if why := needs_linux("a slow disk"):
        return why
    version = tuple(map(int, re.findall(r"\d+", platform.release())[:2]))
    if platform.machine() == "x86_64" and version >= (5, 19):
        return ""
    return "a slow disk needs Linux 5.19 or later on x86-64"


class SlowDisk:
    """The disk of one member.

    Attributes:
        delay_s: the time added to each sync. A change also applies to the syncs that wait.
        held: the number of syncs that have been delayed.
    """

    def __init__(self) -> None:
        """Raises OSError if the kernel refuses the filter."""
        self.delay_s = 0.0
        self.held = 0
        self._is_closed = False
        # A filter binds only the thread that installs it, and that thread's child processes.
        self._filtered_thread = ThreadPoolExecutor(1)
        self._listener = self._filtered_thread.submit(_install_filter).result()
        self._waiting: deque[tuple[float, int]] = deque()
        self._thread = threading.Thread(target=self._hold_syncs, daemon=True)
        self._thread.start()

    def run(self, launch: Callable[[], None]) -> None:
        """Call `launch`, so that the processes that it starts use this disk."""
        self._filtered_thread.submit(launch).result()

    def close(self) -> None:
        """End the processes first, because their syncs fail from now on."""
        self._is_closed = True
        self._thread.join()
        self._filtered_thread.shutdown()
        os.close(self._listener)

    def _hold_syncs(self) -> None:
        poller, waiting = select.poll(), self._waiting
        poller.register(self._listener, select.POLLIN)
        while not self._is_closed:
            due_in_s = waiting[0][0] + self.delay_s - time.monotonic() if waiting else _POLL_S
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the caller has ended
                if due_in_s <= 0:
                    self._release(waiting.popleft()[1])
                elif poller.poll(1000 * min(due_in_s, _POLL_S)):
                    self._receive()

    def _receive(self) -> None:
        notification = bytearray(_NOTIFICATION.size)
        fcntl.ioctl(self._listener, _RECEIVE, notification)
        call_id, thread, call, descriptor = _NOTIFICATION.unpack(notification)
        if self.delay_s and (call != _PWRITE or _syncs_each_write(thread, descriptor)):
            self.held += 1
            self._waiting.append((time.monotonic(), call_id))
        else:
            self._release(call_id)

    def _release(self, call_id: int) -> None:
        fcntl.ioctl(self._listener, _SEND, _RESPONSE.pack(call_id, _CONTINUE))


def _syncs_each_write(thread: int, descriptor: int) -> bool:
    words = Path(f"/proc/{thread}/fdinfo/{descriptor}").read_text().split()
    return bool(int(words[words.index("flags:") + 1], 8) & os.O_DSYNC)


def _install_filter() -> int:
    """Return the descriptor that announces the calls of this thread and its child processes."""
    code = [(_LOAD, 0, 0, 0)]
    for call in (_FSYNC, _FDATASYNC, _PWRITE):
        code += [(_JUMP_IF_EQUAL, 0, 1, call), (_RETURN, 0, 0, _NOTIFY)]
    code.append((_RETURN, 0, 0, _ALLOW))
    buffer = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in code))
    program = struct.pack("HP", len(code), ctypes.addressof(buffer))
    LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    flags = _NEW_LISTENER | _WAIT_KILLABLE
    listener: int = LIBC.syscall(_SECCOMP, _SET_MODE_FILTER, flags, program)
    if listener < 0:
        raise OSError(ctypes.get_errno(), "the kernel refused the seccomp filter of a slow disk")
    return listener
