"""``python -m jepsen emptied``: check that a test fails if a function does nothing.

Each mutant breaks one promise that somebody thought of. This command breaks what nobody thought of:
it takes one function after the other, removes its body and lets it return an empty value. If all
tests of its package still pass, a test is missing, or the function is not needed.

Only the tests' own process is broken, not the processes that a test starts.
"""

import ast
import os
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from inspect import iscoroutinefunction, isgeneratorfunction
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, Final, NamedTuple

from jepsen.mutants.checkout import Refused, require_source_checkout
from kvstore.cli.option_types import whole
from kvstore.cli.parser import Parser

LIMIT_S: Final = 300.0
"""Seconds after which hanging tests are killed. A hang counts as a failing test."""
MIN_LINES: Final = 5
"""Lines in the body of the shortest function that is emptied."""
VARIABLE: Final = "JEPSEN_EMPTIED"
"""Environment variable that tells the tests' process which function to empty."""
VALUES: Final = {"None": ("None",), "bool": ("False", "True"), "int": ("0",), "float": ("0.0",),
                 "str": ("''",), "bytes": ("b''",)}  # fmt: skip
"""Return type -> the empty values to return, one in each run. Other types are skipped."""
FAILED: Final = re.compile(r"^(?:FAILED|ERROR) (\S+)", re.MULTILINE)
HANGS: Final = "the tests hang"


class Emptied(NamedTuple):
    """A function to empty, and the value that it then returns."""

    name: str
    """``module:class.function``"""
    value: str
    """The expression that it returns."""

    def __str__(self) -> str:
        return f"{self.name}={self.value}"


def functions(path: Path) -> Iterator[Emptied]:
    """Yield all functions of a source file that can be emptied.

    Args:
        path: relative to the project's folder.
    """
    module = ".".join(path.with_suffix("").parts)

    def within(node: ast.AST, prefix: str) -> Iterator[Emptied]:
        for child in ast.iter_child_nodes(node):
            if isinstance(child, ast.ClassDef):
                yield from within(child, f"{prefix}{child.name}.")
            elif isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef):
                length = (child.end_lineno or 0) - child.body[0].lineno + 1
                returns = ast.unparse(child.returns) if child.returns else ""
                if length >= MIN_LINES and child.name != "__init__":
                    for value in VALUES.get(returns, ()):
                        yield Emptied(f"{module}:{prefix}{child.name}", value)

    return within(ast.parse(path.read_text()), "")


def empty(what: str) -> None:
    """Remove a function's body in this process. All modules that imported the function see that.

    Args:
        what: an `Emptied` as text.
    """
    name, _, value = what.partition("=")
    target: Any = resolve_name(name)
    function: Any = getattr(target, "fget", None) or getattr(target, "__func__", target)
    keyword = "async def" if iscoroutinefunction(function) else "def"
    body = "yield from ()" if isgeneratorfunction(function) else f"return {value}"
    namespace: dict[str, Any] = {}
    exec(f"{keyword} emptied(*arguments, **named): {body}", namespace)
    function.__defaults__ = function.__kwdefaults__ = None
    function.__code__ = namespace["emptied"].__code__.replace(
        co_freevars=function.__code__.co_freevars  # must match the closure, such as `__class__`
    )


def tests_of(path: Path) -> list[str]:
    """Return the test paths for a source file: matching test files, then their whole folder."""
    folder = Path("tests", path.parent)
    if not folder.is_dir():  # the parts of kvstore have their tests directly in `tests`
        folder = Path("tests", *path.parent.parts[1:])
    while not folder.is_dir():
        folder = folder.parent
    return [*map(str, sorted(folder.glob(f"test_*{path.stem}*.py"))), str(folder)]


def first_failing_test(what: Emptied, tests: Sequence[str]) -> str:
    """Run tests with an emptied function; return which one failed first, "" if all passed."""
    command = [sys.executable, "-m", "pytest", "-q", "-x", "-p", "jepsen.mutants.emptied",
               "-p", "no:cacheprovider", "-m", "not long", *tests]  # fmt: skip
    try:
        done = subprocess.run(
            command,
            env={**os.environ, VARIABLE: str(what)},
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return HANGS
    if not done.returncode:
        return ""
    failed = FAILED.search(done.stdout)
    return failed[1] if failed else f"pytest ended with {done.returncode}: {done.stderr[-200:]}"


def main(arguments: Sequence[str]) -> int:
    """Return 0 if the tests noticed every emptied function, 1 if not, 2 if they cannot run."""
    parser = Parser(
        prog="python -m jepsen emptied",
        description="Empty each function of some source files, and check that a test fails.",
    )
    parser.add_argument("paths", nargs="+", type=Path, help="source files or folders")
    parser.add_argument("--jobs", type=whole(1), default=1, help="runs of tests in parallel")
    parser.add_argument("--tests", nargs="+", help="tests to run (default: those of the package)")
    parser.add_argument("--match", default="", help="only functions whose names contain this")
    options = parser.parse_args(arguments)
    try:
        require_source_checkout()
    except Refused as refused:
        sys.stderr.write(f"{refused}\n")
        return 2
    files = [file for path in options.paths for file in sorted(path.rglob("*.py")) or [path]]
    cases = [(what, options.tests or tests_of(file)) for file in files for what in functions(file)
            if options.match in what.name]  # fmt: skip

    def run_one(one: tuple[Emptied, list[str]]) -> bool:
        failed_test = first_failing_test(*one)
        print(f"{one[0]}: {failed_test or 'NOT NOTICED'}", flush=True)
        return bool(failed_test)

    with ThreadPoolExecutor(options.jobs) as pool:
        caught = sum(pool.map(run_one, cases))
    print(f"{caught} of {len(cases)} noticed")
    return 0 if caught == len(cases) else 1


if emptied := os.environ.get(VARIABLE):  # set only in the pytest process, where this is a plugin
    empty(emptied)
