"""Changes objects of CPython that Python code cannot change. The test tools need that."""

import ctypes
import functools
import gc
import operator
import platform
import sysconfig
import types
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

Function = Callable[..., Any]
Wrap = Callable[[Function], Function]
"""Takes a copy of the original function, and returns its replacement."""

_VARARGS_AND_KEYWORDS: Final = 3
_WORD: Final = ctypes.sizeof(ctypes.c_void_p)
_FINALIZED: Final = 1
"""The flag in an object's GC header that says that its finalizer has run."""
_IMMUTABLE: Final = 1 << 8
"""Py_TPFLAGS_IMMUTABLETYPE."""
_SETATTRO: Final = 69
"""Py_tp_setattro."""
_NO_HANDLERS: Final = b""
_TRAMPOLINE: Final = """
def enclose({cells}):
    def trampoline(*args, **kwargs):
        if False: [{cells}]
        target = "TARGET"
        return target(*args, **kwargs)
    return trampoline
"""
"""Source of a forwarding function. `if False` gives it the closure cells of the one it replaces."""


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
    """Return a builtin's C struct. Raises RuntimeError if its layout is not as expected."""
    size = object.__basicsize__ + ctypes.sizeof(_Builtin)
    if platform.python_implementation() == "CPython" and type(builtin).__basicsize__ == size:
        fields = _Builtin.from_address(id(builtin) + object.__basicsize__)
        if fields.self == id(builtin.__self__):
            return fields
    raise RuntimeError(f"simulate cannot replace {builtin!r} in this version of Python")


class _StandIn:
    """The `self` of a replaced builtin. It calls the replacement, but pickles as the real `self`.

    It must be in no reference cycle: the next simulation would find the copy of the builtin that
    the replacement holds, and replace that too.
    """

    __call__ = property(operator.attrgetter("_replacement"))  # faster than a method

    def __init__(self, owner: object, replacement: Function) -> None:
        self._owner = owner
        self._replacement = replacement

    def __reduce__(self) -> tuple[Any, ...]:
        return operator.getitem, ([self._owner], 0)


class _ModuleStandIn(_StandIn, types.ModuleType):
    """Python pickles a builtin by its name only if its `self` is a module."""


@contextmanager
def replaced_builtin(builtin: Any, wrap: Wrap) -> Iterator[None]:
    """Redirect a builtin to ``PyObject_Call(self, args, kwargs)``; `self` calls the replacement."""
    fields = _fields_of(builtin)
    pointer = ctypes.c_void_p
    new_function = _api("PyCFunction_NewEx", ctypes.py_object, pointer, pointer, pointer)
    copy = new_function(fields.definition, fields.self, fields.module)
    kind = _ModuleStandIn if isinstance(builtin.__self__, types.ModuleType) else _StandIn
    replacement = kind(builtin.__self__, wrap(copy))
    old = _Definition.from_address(fields.definition)
    call = ctypes.cast(ctypes.pythonapi.PyObject_Call, pointer)
    definition = _Definition(old.name, call, _VARARGS_AND_KEYWORDS, old.doc)
    original = fields.definition, fields.self, fields.vectorcall
    _api("Py_IncRef", None, ctypes.py_object)(replacement)  # the builtin owns its `self`
    patched = ctypes.addressof(definition), id(replacement), None
    fields.definition, fields.self, fields.vectorcall = patched  # atomic under the GIL
    try:
        yield
    finally:
        fields.definition, fields.self, fields.vectorcall = original
        _api("Py_DecRef", None, ctypes.py_object)(replacement)


@functools.cache
def _trampoline(cells: int) -> types.CodeType:
    """Return code that calls a constant. `cells` must match the patched function's closure."""
    source = _TRAMPOLINE.format(cells=", ".join(f"cell{number}" for number in range(cells)))
    names: dict[str, Any] = {}
    exec(compile(source, __file__, "exec"), names)
    code: types.CodeType = names["enclose"](*range(cells)).__code__
    return code


@contextmanager
def replaced_function(function: Any, wrap: Wrap) -> Iterator[None]:
    """Swap a function's code. It may be a closure if a tool such as coverage has wrapped it."""
    code = function.__code__
    cells = function.__closure__
    original = types.FunctionType(code, function.__globals__, None, function.__defaults__, cells)
    original.__kwdefaults__ = function.__kwdefaults__
    replacement = wrap(original)
    template = _trampoline(len(code.co_freevars))
    constants = tuple(replacement if each == "TARGET" else each for each in template.co_consts)
    function.__code__ = template.replace(co_consts=constants)
    try:
        yield
    finally:
        function.__code__ = code


@contextmanager
def replaced_attribute(owner: type, name: str, value: object) -> Iterator[None]:
    """Replace an attribute of a class, even of one that is written in C."""
    [namespace] = gc.get_referents(owner.__dict__)
    type_modified = _api("PyType_Modified", None, ctypes.py_object)
    original = namespace[name]
    namespace[name] = value
    type_modified(owner)
    try:
        yield
    finally:
        namespace[name] = original
        type_modified(owner)


@contextmanager
def mutable(kind: type) -> Iterator[None]:
    """Allow assignments to a C class. Only a real assignment updates its type slots."""
    count = cast(Any, type).__basicsize__ // ctypes.sizeof(ctypes.c_ulong)
    fields = (ctypes.c_ulong * count).from_address(id(kind))
    position = list(fields).index(kind.__flags__)
    immutable_bit = kind.__flags__ & _IMMUTABLE
    fields[position] &= ~_IMMUTABLE
    try:
        yield
    finally:
        fields[position] |= immutable_bit


def attribute_setters(kind: type) -> tuple[Function, Function]:
    """Return a C class's ``__setattr__`` and ``__delattr__``, even once they are replaced."""
    slot = _api("PyType_GetSlot", ctypes.c_void_p, ctypes.py_object, ctypes.c_int)(kind, _SETATTRO)
    store = ctypes.PYFUNCTYPE(ctypes.c_int, *[ctypes.py_object] * 3)(slot)

    def set_attribute(instance: object, name: str, value: object) -> None:
        store(instance, name, ctypes.py_object(value))

    def delete_attribute(instance: object, name: str) -> None:
        store(instance, name, ctypes.py_object())

    return set_attribute, delete_attribute


def skip_finalizers(objects: Iterable[object]) -> None:
    """Let objects be freed without their finalizers. A free-threaded Python still calls them."""
    if not sysconfig.get_config_var("Py_GIL_DISABLED"):  # free-threading has another header
        for each in filter(gc.is_tracked, objects):
            ctypes.c_size_t.from_address(id(each) - _WORD).value |= _FINALIZED
            assert gc.is_finalized(each)


@contextmanager
def without_handlers(codes: Iterable[types.CodeType]) -> Iterator[None]:
    """Let exceptions pass through code as if it had no ``except``, ``finally`` or ``with``."""
    changed = []
    try:
        for code in codes:
            if table := code.co_exceptiontable:
                words = (ctypes.c_size_t * (type(code).__basicsize__ // _WORD)).from_address(
                    id(code)
                )
                position = list(words).index(id(table))
                changed.append((words, position, table))
                words[position] = id(_NO_HANDLERS)
        yield
    finally:
        for words, position, table in changed:
            words[position] = id(table)
