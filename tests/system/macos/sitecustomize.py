"""Makes each Python that has this directory on its path lack what macOS lacks.

It also adds what only macOS has, on top of Linux's calls. This follows Apple's manual pages: it
shows that the fallbacks run, not that macOS behaves this way.
"""

import errno
import fcntl
import os
import resource
import select
import socket
import struct
import sys

LINUX_ONLY = {
    os: "fdatasync posix_fallocate posix_fadvise pwritev preadv memfd_create eventfd pidfd_open"
    " pipe2 waitid sched_getaffinity unshare setns splice O_DIRECT O_TMPFILE O_PATH",
    resource: "prlimit",
    select: "epoll",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_INFO TCP_CORK TCP_QUICKACK SO_PEERCRED",
}
F_PREALLOCATE, F_FULLFSYNC, OPEN_MAX = 42, 51, 10_240

_fcntl, _fsync, _fallocate = fcntl.fcntl, os.fsync, os.posix_fallocate


def control(fd, command, argument=0):
    if command == F_FULLFSYNC:
        return _fsync(fd)
    if command == F_PREALLOCATE:
        size = os.fstat(fd).st_size
        _fallocate(fd, size, struct.unpack("Iiqqq", argument)[3])
        return os.ftruncate(fd, size)  # it does not change the length
    return _fcntl(fd, command, argument)


def fsync(fd):
    raise AssertionError("fsync does not flush the drive's cache on macOS")


def refuse(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith("/proc"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])
    if event == "resource.setrlimit":
        which, (soft, _) = arguments
        if which == resource.RLIMIT_NOFILE and not 0 <= soft <= OPEN_MAX:
            raise ValueError("current limit exceeds maximum limit")


fcntl.F_FULLFSYNC, fcntl.fcntl, os.fsync = F_FULLFSYNC, control, fsync
socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
del sys.modules["selectors"]  # it has chosen epoll
sys.addaudithook(refuse)
