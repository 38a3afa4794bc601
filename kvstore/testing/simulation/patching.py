"""Replaces a function in place, so that it does not matter how a program has imported it.

Setting ``time.monotonic`` would miss ``from time import monotonic``, default arguments and
``default_factory=time.time``. So the function object itself is changed. Each patch takes a function
that is given a copy of the original, and returns the replacement.
"""

from __future__ import annotations

import types
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kvstore.system.cpython import Wrap, replaced_builtin


def _trampoline(*args: Any, **kwargs: Any) -> Any:
    target: Any = "TARGET"
    return target(*args, **kwargs)


@contextmanager
def _python(function: types.FunctionType, wrap: Wrap) -> Iterator[None]:
    """Exchange its code. It must not be a closure."""
    code = function.__code__
    original = types.FunctionType(code, function.__globals__, None, function.__defaults__)
    original.__kwdefaults__ = function.__kwdefaults__
    replacement, template = wrap(original), _trampoline.__code__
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
