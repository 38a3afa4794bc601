"""Shows our packages the standard library of Windows. Libraries keep the real one, to run at all.

WINDOWS_LACKS holds the result of `tests.system.typeshed.lacking`, as JSON.
"""

import asyncio
import builtins
import ctypes
import errno
import json
import os
import sys
import time
from types import SimpleNamespace

LACKS = json.loads(os.environ["WINDOWS_LACKS"])
_import = builtins.__import__


def denied(path):
    return PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)


def open_descriptor(path, *arguments):
    if os.path.isdir(path):
        raise denied(path)
    return os.open(path, *arguments)


def replace(source, target):
    held = {os.path.realpath(f"/dev/fd/{fd}") for fd in os.listdir("/dev/fd")}
    if held & {os.path.realpath(source), os.path.realpath(target)}:
        raise denied(source)
    os.replace(source, target)


def not_implemented(*_):
    raise NotImplementedError


def get_file_time(pointer):
    pointer._obj.value = 116_444_736_000_000_000 + time.time_ns() // 100


KERNEL32 = SimpleNamespace(GetSystemTimePreciseAsFileTime=get_file_time)
DIFFERENT = {
    "sys.platform": "win32",
    "os.name": "nt",
    "os.open": open_descriptor,
    "os.replace": replace,
    "os.execv": not_implemented,  # the caller's shell would not wait for the new program
    "os.fsdecode": lambda data: data.decode(errors="surrogatepass"),
    "os.fsencode": lambda text: text.encode(errors="surrogatepass"),
    "ctypes.CDLL": lambda name, **options: ctypes.CDLL({"msvcrt": None}[name], **options),
    "ctypes.WinDLL": {"kernel32": KERNEL32}.get,
}


class View:
    def __init__(self, module):
        vars(self)["_module"] = module

    def __getattr__(self, name):
        full = f"{self._module.__name__}.{name}"
        if name in LACKS.get(self._module.__name__, ()):
            raise AttributeError(f"Windows has no {full}")
        return DIFFERENT.get(full) or getattr(self._module, name)

    def __setattr__(self, name, value):
        setattr(self._module, name, value)


def import_as_on_windows(name, scope=None, *arguments, **options):
    module = _import(name, scope, *arguments, **options)
    if ((scope or {}).get("__package__") or "").startswith(("kvstore", "jepsen", "raft")):
        if LACKS.get(name, ()) is None:
            raise ModuleNotFoundError(f"Windows has no {name}", name=name)
        if name in LACKS or any(each.startswith(f"{name}.") for each in DIFFERENT):
            return View(module)
    return module


builtins.__import__ = import_as_on_windows
for method in ("add_signal_handler", "add_reader", "create_unix_connection"):
    setattr(asyncio.SelectorEventLoop, method, not_implemented)
sys.stdin.reconfigure(encoding="cp1252")
sys.stdout.reconfigure(encoding="cp1252", newline="\r\n")
