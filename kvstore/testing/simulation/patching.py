"""Replaces a function in place, so that it does not matter how a program has imported it.

Setting ``time.monotonic`` would miss ``from time import monotonic``, default arguments and
``default_factory=time.time``. So the function object itself is changed. Each patch takes a function
that is given a copy of the original, and returns the replacement.
"""

import types
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest import mock

from kvstore.system.cpython import Function, Wrap, replaced_builtin, replaced_function
from kvstore.testing.simulation.escapes import importing
from kvstore.testing.simulation.event_loop import current

__tracebackhide__ = True

Patches = Iterator[AbstractContextManager[object]]


def inside(virtual: Function, *, in_imports: bool = True) -> Wrap:
    """Return a patch that calls `virtual(original, ...)` when a simulated program runs."""

    def wrap(original: Function) -> Function:
        def choose(*args: Any, **kwargs: Any) -> Any:
            if current() is None or (not in_imports and importing()):
                return original(*args, **kwargs)
            return virtual(original, *args, **kwargs)

        return choose

    return wrap


@contextmanager
def function(target: Any, wrap: Wrap) -> Iterator[None]:
    """Replace a built-in function, or a function of a module."""
    is_builtin = isinstance(target, types.BuiltinFunctionType)
    with (replaced_builtin if is_builtin else replaced_function)(target, wrap):
        yield


def named(replacement: Function, owner: Any, name: str) -> Function:
    """Give a replacement the name of its place in a class or a module, where pickle looks it up."""
    if isinstance(replacement, types.FunctionType):
        is_class = isinstance(owner, type)
        replacement.__module__ = owner.__module__ if is_class else getattr(owner, "__name__", "")
        replacement.__qualname__ = f"{owner.__qualname__}.{name}" if is_class else name
        replacement.__name__ = name
    return replacement


def method(owner: Any, name: str, wrap: Wrap) -> AbstractContextManager[object]:
    """Replace an attribute of a class or a module."""
    return mock.patch.object(owner, name, named(wrap(getattr(owner, name)), owner, name))
