"""Changes objects of CPython that Python code cannot change. The simulation needs that."""

from __future__ import annotations

import ctypes
import gc
import platform
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

Function = Callable[..., Any]
Wrap = Callable[[Function], Function]
"""Is given a copy of a function, and returns its replacement."""

_VARARGS_AND_KEYWORDS: Final = 3


class _Definition(ctypes.Structure):
    """CPython's PyMethodDef."""

    _fields_ = (
        ("name", ctypes.c_void_p),
        ("code", ctypes.c_void_p),
        ("flags", ctypes.c_int),
        ("doc", ctypes.c_void_p),
    )


class _Builtin(ctypes.Structure):
    """CPython's PyCFunctionObject, after the header that all objects have."""

    _fields_ = tuple(
        (name, ctypes.c_void_p) for name in ("definition", "self", "module", "weak", "vectorcall")
    )


def _api(name: str, result: Any, *arguments: Any) -> Function:
    return ctypes.PYFUNCTYPE(result, *arguments)((name, ctypes.pythonapi))


def _fields_of(builtin: Any) -> _Builtin:
    """Raises RuntimeError unless the object is laid out as expected."""
    size = object.__basicsize__ + ctypes.sizeof(_Builtin)
    if platform.python_implementation() == "CPython" and type(builtin).__basicsize__ == size:
        fields = _Builtin.from_address(id(builtin) + object.__basicsize__)
        if fields.self == id(builtin.__self__):
            return fields
    raise RuntimeError(f"simulate cannot replace {builtin!r} in this version of Python")


@contextmanager
def replaced_builtin(builtin: Any, wrap: Wrap) -> Iterator[None]:
    """Let it run ``PyObject_Call(self, args, kwargs)``, with the replacement as its `self`."""
    fields, pointer = _fields_of(builtin), ctypes.c_void_p
    new_function = _api("PyCFunction_NewEx", ctypes.py_object, pointer, pointer, pointer)
    replacement = wrap(new_function(fields.definition, fields.self, fields.module))
    old = _Definition.from_address(fields.definition)
    call = ctypes.cast(ctypes.pythonapi.PyObject_Call, pointer)
    definition = _Definition(old.name, call, _VARARGS_AND_KEYWORDS, old.doc)
    before = fields.definition, fields.self, fields.vectorcall
    _api("Py_IncRef", None, ctypes.py_object)(replacement)  # the garbage collector counts on it
    after = ctypes.addressof(definition), id(replacement), None
    fields.definition, fields.self, fields.vectorcall = after  # no thread can come in between
    try:
        yield
    finally:
        fields.definition, fields.self, fields.vectorcall = before
        _api("Py_DecRef", None, ctypes.py_object)(replacement)


@contextmanager
def replaced_attribute(owner: type, name: str, value: object) -> Iterator[None]:
    """Replace an attribute of a class, even of one that is written in C."""
    [namespace] = gc.get_referents(owner.__dict__)
    modified, before = _api("PyType_Modified", None, ctypes.py_object), namespace[name]
    namespace[name] = value
    modified(owner)
    try:
        yield
    finally:
        namespace[name] = before
        modified(owner)
