"""Kernel namespaces: one set for a whole run, and one network for each member.

All of them are anonymous: they have no names in ``/run/netns``, so the kernel removes a namespace
with its last process or descriptor. A run is the first process of a process namespace. When it
ends, even by SIGKILL, the kernel kills all other processes there, and their mounts and interfaces
disappear. The trade-off: one more process, which waits outside and forwards signals.
"""

import ctypes
import os
import signal
import socket
import struct
import sys
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Final, NoReturn

from kvstore.cluster.processes.no_proxy import PROXIES
from kvstore.system import needs_linux
from kvstore.system.inherited import keep_exit_codes
from kvstore.system.libc import LIBC, die_with_parent
from kvstore.system.stop_signals import stop_signals

_CLONE_NEWNS: Final = 0x00020000
_CLONE_NEWPID: Final = 0x20000000
_CLONE_NEWNET: Final = 0x40000000
_MS_REC_PRIVATE: Final = 0x4000 | 1 << 18
_MS_NOSUID_NODEV_NOEXEC: Final = 2 | 4 | 8
_SIOCSIFFLAGS: Final = 0x8914
_IFF_UP: Final = 1


def enter() -> None:
    """Continue in a child process with its own network, process and mount namespaces.

    This returns only in the child. The original process waits for the child, forwards signals, and
    exits with its exit code (128 plus the signal's number, if one killed it). Call this before
    starting any threads. Raises OSError without the necessary privileges.
    """
    _unshare(_CLONE_NEWNET | _CLONE_NEWPID | _CLONE_NEWNS)
    sys.stdout.flush()
    sys.stderr.flush()
    keep_exit_codes()
    child = os.fork()
    if child:
        _wait_for_child(child)
    # Its own process group, so that Ctrl-C reaches it only once, through the waiting process.
    os.setpgrp()
    die_with_parent()
    _check(LIBC.mount(None, b"/", None, _MS_REC_PRIVATE, None))
    _check(LIBC.mount(b"proc", b"/proc", b"proc", _MS_NOSUID_NODEV_NOEXEC, None))
    for name in PROXIES:  # nothing outside can be reached from here
        os.environ.pop(name, None)
        os.environ.pop(name.upper(), None)
    with socket.socket() as any_socket:  # a new namespace begins with its loopback down
        request = struct.pack("16sH22x", b"lo", _IFF_UP)
        _check(LIBC.ioctl(any_socket.fileno(), _SIOCSIFFLAGS, request))


def _wait_for_child(child: int) -> NoReturn:
    def forward_signal(number: int, _: FrameType | None) -> None:
        os.kill(child, number)

    for number in stop_signals():
        signal.signal(number, forward_signal)
    _, status = os.waitpid(child, 0)
    code = os.waitstatus_to_exitcode(status)
    sys.exit(code if code >= 0 else 128 - code)


def new_network() -> int:
    """Return a descriptor of a new network namespace, which exists as long as anybody uses it."""
    with ThreadPoolExecutor(1) as thread:  # unshare() moves only the calling thread
        return thread.submit(_new_network).result()


def _new_network() -> int:
    _unshare(_CLONE_NEWNET)
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


def _unshare(flags: int) -> None:
    if why := needs_linux("a namespace"):
        raise OSError(why)
    _check(LIBC.unshare(flags))


def _check(result: int) -> None:
    if result:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
