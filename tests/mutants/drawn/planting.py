"""Puts a mutant into a process that has already imported the code. No file changes."""

import ast
import gc
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from types import CodeType, FunctionType

from tests.mutants.drawn.mutants import Mutant


class LoadedFunctions:
    """Every function of this process, however it was wrapped or imported."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._by_name: dict[tuple[str, str], list[FunctionType]] = defaultdict(list)
        gc.unfreeze()  # frozen objects are not listed
        for each in gc.get_objects():
            if type(each) is FunctionType:
                self._by_name[each.__code__.co_filename, each.__code__.co_qualname].append(each)
        gc.freeze()

    def plant(self, mutant: Mutant) -> None:
        filename = str(self._root / mutant.path)
        # A property's getter and setter have one name.
        namesakes = self._by_name[filename, mutant.function]
        function = max((f for f in namesakes if _line(f) <= mutant.line), key=_line)
        module = compile(mutant.source, filename, "exec", dont_inherit=True)
        function.__code__ = next(
            code
            for code in _nested(module)
            if (code.co_qualname, code.co_firstlineno) == (mutant.function, _line(function))
        )
        if function.__defaults__ or function.__kwdefaults__:
            _copy_constant_defaults(mutant.source, function)


def _line(function: FunctionType) -> int:
    return function.__code__.co_firstlineno


def _nested(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)


def _copy_constant_defaults(source: str, function: FunctionType) -> None:
    """Defaults belong to the function, not to its code."""
    arguments = next(
        node.args
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and [*node.decorator_list, node][0].lineno == _line(function)
    )
    function.__defaults__ = tuple(
        new.value if isinstance(new, ast.Constant) else old
        for old, new in zip(function.__defaults__ or (), arguments.defaults, strict=True)
    )
    for argument, new in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        if isinstance(new, ast.Constant):
            function.__kwdefaults__[argument.arg] = new.value
