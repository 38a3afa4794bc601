"""Gives each simulated thread an identity, and its own attributes of every `threading.local`."""

import _thread
import gc
import inspect
import threading
import traceback
from typing import Any, Final

from kvstore.system.cpython import Function, attribute_setters, mutable
from kvstore.testing.simulation import fibers, patching
from kvstore.testing.simulation.escapes import importing
from kvstore.testing.simulation.event_loop import Thread, current, running
from kvstore.testing.simulation.patching import Patches, inside

THREADS_PER_PID: Final = 1 << 20
_real_set, _real_delete = attribute_setters(threading.local)
_real_attribute: Final = threading.local.__getattribute__


class _ThreadObject(threading.Thread):
    """The result of `threading.current_thread`."""

    def is_alive(self) -> bool:
        return True

    def __repr__(self) -> str:
        return f"<Thread({self.name}, started {self.ident})>"


def _patch_thread_id(original: Function) -> Function:
    """Patch a thread id function. Each main thread keeps the real id, as seen at import time."""

    def identify() -> Any:
        if (loop := current()) is None or not (number := fibers.this_thread(loop).number):
            return original()
        return loop.pid * THREADS_PER_PID + number

    return identify


def _current_thread(original: Function) -> Any:
    thread = fibers.this_thread(running())
    if not thread.number:
        return original()
    if thread.thread_object is None:
        thread.thread_object = _ThreadObject(name=thread.name, daemon=False)
        thread.thread_object._ident = thread.thread_object._native_id = threading.get_ident()
    return thread.thread_object


def _attributes(local: Any) -> dict[str, Any]:
    thread = fibers.this_thread(running())
    if id(local) not in thread.locals:
        _begin(thread, local)
    return thread.locals[id(local)][1]


def _begin(thread: Thread, local: Any) -> None:
    """Initialize a thread's locals. A main thread inherits them; others rerun ``__init__``."""
    attributes: dict[str, Any] = {}
    thread.locals[id(local)] = local, attributes
    if not thread.number:
        attributes |= _real_attribute(local, "__dict__")
    if not attributes and type(local).__init__ is not object.__init__ and not _is_new(local):
        referents = gc.get_referents(
            local
        )  # its type, then the arguments, then its own dictionaries
        args_index = max(index for index, each in enumerate(referents) if type(each) is tuple)
        keywords = [each for each in referents[args_index + 1 :][:1] if _are_keywords(each)]
        type(local).__init__(local, *referents[args_index], **(keywords[0] if keywords else {}))


def _are_keywords(value: Any) -> bool:
    return type(value) is dict and all(type(key) is str for key in value)


def _is_new(local: object) -> bool:
    return any(
        frame.f_code.co_name == "__init__" and any(v is local for v in frame.f_locals.values())
        for frame, _ in traceback.walk_stack(inspect.currentframe())
    )


def _get(_: Function, local: Any, name: str) -> Any:
    attributes = _attributes(local)
    if name == "__dict__":
        return attributes
    return attributes[name] if name in attributes else object.__getattribute__(local, name)


def _set(original: Function, local: Any, name: str, value: object) -> None:
    attributes = _attributes(local)
    if name == "__dict__" or inspect.isdatadescriptor(getattr(type(local), name, None)):
        original(local, name, value)
    else:
        attributes[name] = value
        if importing():  # an import runs only once, for all processes and seeds
            original(local, name, value)


def _delete(original: Function, local: Any, name: str) -> None:
    if name in (attributes := _attributes(local)):
        del attributes[name]
    elif inspect.isdatadescriptor(getattr(type(local), name, None)):
        original(local, name)
    else:
        raise AttributeError(name)


def patches() -> Patches:
    for identify in (_thread.get_ident, _thread.get_native_id):
        yield patching.function(identify, _patch_thread_id)
    yield patching.function(threading.current_thread, inside(_current_thread))
    yield mutable(threading.local)
    yield patching.method(threading.local, "__getattribute__", inside(_get))
    yield patching.method(threading.local, "__setattr__", lambda _: inside(_set)(_real_set))
    yield patching.method(threading.local, "__delattr__", lambda _: inside(_delete)(_real_delete))
