"""Finds the modules that a source file imports."""

import ast
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path


def running_nodes(tree: ast.AST) -> Iterator[ast.AST]:
    """All nodes but those under ``if TYPE_CHECKING``, which never run."""
    pending = [tree]
    while pending:
        node = pending.pop()
        if not (isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test)):
            yield node
            pending += ast.iter_child_nodes(node)


def imported(tree: ast.AST) -> set[str]:
    """Full names of the modules that a module imports, ``open()`` if it calls that."""
    names: set[str] = set()
    for node in running_nodes(tree):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and node.level == 0:
            names.add(node.module)
            names.update(f"{node.module}.{alias.name}" for alias in node.names)
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") == "open":
            names.add("open()")
    return names


@cache
def imports_of(path: Path) -> frozenset[str]:
    """Return `imported` for a file, which is parsed once for all tests."""
    return frozenset(imported(ast.parse(path.read_text())))


def in_circles(root: Path, files: Iterable[Path]) -> list[str]:
    """Return the modules that import themselves through others, if only for the type checker."""
    paths = {
        ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__"): path
        for path in files
    }
    graph: dict[str, set[str]] = {module: set() for module in paths}
    for module, path in paths.items():
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                graph[module].update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom) and node.module:
                names = (f"{node.module}.{alias.name}" for alias in node.names)
                graph[module].update(name if name in paths else node.module for name in names)

    def reachable(module: str) -> set[str]:
        found: set[str] = set()
        pending = [module]
        while pending:
            new = graph.get(pending.pop(), set()) - found
            found |= new
            pending += new
        return found

    return sorted(module for module in graph if module in reachable(module))
