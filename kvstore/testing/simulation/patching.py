"""Replaces a function in place, so that it does not matter how a program has imported it.

Setting ``time.monotonic`` would miss ``from time import monotonic``, default arguments and
``default_factory=time.time``. So the function object itself is changed. Each patch takes a function
that is given a copy of the original, and returns the replacement.
"""

from __future__ import annotations

import functools
import types
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from kvstore.system.cpython import Wrap, replaced_builtin

_TRAMPOLINE: Final = """
def enclose({cells}):
    def trampoline(*args, **kwargs):
        if False: [{cells}]
        target = "TARGET"
        return target(*args, **kwargs)
    return trampoline
"""
"""The branch that never runs makes the cells free variables of the trampoline."""


@functools.cache
def _trampoline(cells: int) -> types.CodeType:
    """Return code that calls a constant. A function only takes code with as many free variables."""
    source = _TRAMPOLINE.format(cells=", ".join(f"cell{number}" for number in range(cells)))
    names: dict[str, Any] = {}
    exec(compile(source, __file__, "exec"), names)
    code: types.CodeType = names["enclose"](*range(cells)).__code__
    return code


@contextmanager
def _python(function: types.FunctionType, wrap: Wrap) -> Iterator[None]:
    """Exchange its code. It is a closure if another tool, such as coverage, has wrapped it."""
    code, cells = function.__code__, function.__closure__
    original = types.FunctionType(code, function.__globals__, None, function.__defaults__, cells)
    original.__kwdefaults__ = function.__kwdefaults__
    replacement, template = wrap(original), _trampoline(len(code.co_freevars))
    constants = tuple(replacement if each == "TARGET" else each for each in template.co_consts)
    function.__code__ = template.replace(co_consts=constants)
    try:
        yield
    finally:
        function.__code__ = code


@contextmanager
def function(target: Any, wrap: Wrap) -> Iterator[None]:
    """Replace a built-in function, or a function of a module."""
    is_builtin = isinstance(target, types.BuiltinFunctionType)
    with (replaced_builtin if is_builtin else _python)(target, wrap):
        yield
