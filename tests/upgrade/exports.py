"""Print the exported names and the flags of one version as JSON: ``python exports.py TREE``.

It runs with that version on the path, so it imports nothing from the tests.

The type that a name returns or holds may be renamed, so it goes by a trail such as
``jepsen.chaos.runner.Result>verdicts``. Further arguments are the trails to describe.
"""

from __future__ import annotations

import ast
import contextlib
import enum
import functools
import importlib
import inspect
import io
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args, get_origin

PACKAGES = ("kvstore", "raft", "jepsen")
DOCUMENTED = (
    "kvstore.client",
    "kvstore.peer.transport",
    "kvstore.testing.plugin",
    "kvstore.testing.processes",
)
"""Modules that are public even in a version where they have no ``__all__``."""
PROTOCOLS = (
    "__call__",
    "__getitem__",
    "__await__",
    "__enter__",
    "__aenter__",
    "__iter__",
    "__next__",
    "__aiter__",
    "__anext__",
)
"""Special methods whose results a program gets."""
COMMANDS = {
    "kvstore.cli.main": (
        "server",
        "local",
        "fault",
        "certs",
        "put",
        "get",
        "del",
        "watch",
        "version",
        "snapshot save",
        "snapshot status",
        "snapshot restore",
        "defrag",
        "history",
        "status",
        "ui",
        "txn",
        "lock",
        "elect",
        "export",
        "import",
        "du",
        "compaction",
        "move-leader",
        "member add",
        "member list",
        "member update",
        "endpoint health",
        "endpoint hashkv",
        "lease keep-alive",
        "lease timetolive",
        "user add",
        "user get",
        "user passwd",
        "role grant-permission",
        "role revoke-permission",
        "completion",
    ),
    "jepsen.__main__": (
        "chaos",
        "power",
        "sim",
        "soak",
        "check",
        "mutants",
        "emptied",
        "hunts",
        "fuzz",
    ),
}


def signature(thing: Any) -> str:
    """Return ``(a,b=,*,c)``, where "=" marks a default; "" if there is no signature."""
    if isinstance(thing, enum.EnumType):
        return ""
    try:
        parameters = inspect.signature(thing).parameters.values()
    except (TypeError, ValueError):
        return ""
    bare = [
        p.replace(annotation=p.empty, default=p.empty if p.default is p.empty else 0)
        for p in parameters
        if p.name != "self"
    ]
    return str(inspect.Signature(bare)).replace("=0", "=").replace(" ", "")


@functools.cache
def syntax(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(sys.modules[module]))


def is_ours(thing: Any) -> bool:
    """Return whether we wrote a class or function. etcd's protocol fixes the generated ones."""
    module = str(getattr(thing, "__module__", ""))
    return module.partition(".")[0] in PACKAGES and not module.endswith("_pb2")


@functools.cache
def scope(module: str) -> dict[str, Any]:
    """Return a module's names, with those that it imports only for type checkers."""
    found = dict(vars(sys.modules[module]))
    for node in syntax(module).body:
        if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
            for each in node.body:
                with contextlib.suppress(ImportError, AttributeError, TypeError, NameError):
                    exec(ast.unparse(each), found)  # some names exist only in stubs
    return found


def types_in(hint: Any, module: str) -> set[type]:
    """Return our classes in an annotation, or in the result of a function or property."""
    hint = getattr(hint, "__forward_arg__", hint)
    if not isinstance(hint, str):
        return _classes(hint)
    found = set()
    for first, *rest in (word.split(".") for word in re.findall(r"[\w.]+", hint)):
        thing = scope(module).get(first)
        for position, name in enumerate(rest, 1):
            if inspect.isroutine(thing):
                thing = min(_classes(thing), key=repr, default=None)
            if position == len(rest) and inspect.isclass(thing) and is_ours(thing):
                hints = (*inspect.get_annotations(thing).items(), *instance_hints(thing))
                found.update(*(types_in(h, thing.__module__) for key, h in hints if key == name))
            thing = getattr(thing, name, None)
        found |= _classes(thing)
    return found


def _classes(hint: Any) -> set[type]:
    if origin := get_origin(hint):
        return {cls for part in (origin, *get_args(hint)) for cls in _classes(part)}
    if isinstance(hint, property | functools.cached_property):
        hint = hint.fget if isinstance(hint, property) else hint.func
    if inspect.isroutine(hint) and is_ours(hint):
        return types_in(inspect.get_annotations(hint).get("return"), hint.__module__)
    return {hint} if inspect.isclass(hint) and is_ours(hint) else set()


def instance_hints(cls: type) -> Iterator[tuple[str, str]]:
    """Yield each ``self.name`` with its annotation, or with what an assignment shows of it."""
    classes = (n for n in syntax(cls.__module__).body if isinstance(n, ast.ClassDef))
    for method in (m for node in classes if node.name == cls.__name__ for m in node.body):
        nodes = list(ast.walk(method))
        variables = {n.arg: _text(n.annotation) for n in nodes if isinstance(n, ast.arg)}
        values: dict[ast.AST, Any] = {}
        for node in nodes:
            match node:
                case ast.AnnAssign(target, annotation):
                    values[target] = annotation
                case ast.Assign([ast.Tuple(targets)], ast.Tuple(parts)):
                    values.update(zip(targets, parts, strict=False))
                case ast.Assign(targets, value):
                    values.update(dict.fromkeys(targets, value))
                case ast.Name(name, ast.Store()):
                    variables.setdefault(name, _text(values.get(node)))
                case ast.Attribute(ast.Name("self"), name):
                    first, dot, rest = _text(values.get(node)).partition(".")
                    hint = variables.get(first) or first
                    yield name, _of_method(cls, hint + dot + rest)


def _of_method(cls: type, hint: str) -> str:
    """Replace ``self.method`` with a name that the class's module can resolve."""
    own = re.match(r"self\.(\w+)", hint)
    is_method = own and callable(getattr(cls, own[1], None))
    return hint.replace("self", cls.__name__, 1) if is_method else hint


def _text(node: ast.AST | None) -> str:
    """Return an expression's source. A call stands for its function."""
    return ast.unparse(node.func if isinstance(node, ast.Call) else node) if node else ""


@functools.cache
def members(cls: type) -> dict[str, set[type]]:
    """Return the public names that our code gives a class, with the types that they lead to."""
    found: dict[str, set[type]] = {}
    for base in filter(is_ours, cls.__mro__):
        methods = ((name, getattr(base, name, None)) for name in vars(base))
        for name, hint in (*methods, *inspect.get_annotations(base).items(), *instance_hints(base)):
            if name[0] != "_" or name in PROTOCOLS:
                found.setdefault(name, set()).update(types_in(hint, base.__module__))
    return found


def attributes(cls: type) -> list[str]:
    return [name + signature(getattr(cls, name, None)) for name in members(cls) if name[0] != "_"]


def reached(roots: dict[str, set[type]], wanted: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield what each of the wanted trails offers."""
    for trail in wanted:
        root, *steps = trail.split(">")
        types = roots.get(root) or roots.get(f"{root}>", set())
        for step in filter(None, steps):
            types = {each for cls in types for each in members(cls).get(step, ())}
        yield trail, [item for cls in types for item in attributes(cls)]


def module_name(path: Path) -> str:
    """Return the name by which a relative path is imported."""
    return ".".join(path.with_suffix("").parts).removesuffix(".__init__")


def offered_name(path: Path) -> str:
    """Return the name under which a module's names are offered: its first, if it has moved."""
    name = module_name(path)
    moved = getattr(getattr(importlib.import_module("kvstore"), "_old_paths", None), "MOVED", {})
    for old, new in moved.items():
        if f"{name}.".startswith(f"{new}."):
            return old + name.removeprefix(new)
    return name


def names(tree: Path, trails: list[str]) -> Iterator[tuple[str, list[str]]]:
    """Yield each public module, class, registry and trail with what it offers."""
    roots: dict[str, set[type]] = {}
    for path in (path for package in PACKAGES for path in (tree / package).rglob("*.py")):
        name = offered_name(path.relative_to(tree))
        if name not in DOCUMENTED and "\n__all__" not in path.read_text():
            continue
        module = dict(inspect.getmembers(importlib.import_module(name)))
        exported = module.get("__all__") or [
            key
            for key, thing in module.items()
            if key[0] != "_" and getattr(thing, "__module__", "") == module["__name__"]
        ]
        yield name, [key + signature(module[key]) for key in exported]
        for key in exported:
            if inspect.isclass(module[key]):
                yield f"{name}.{key}", attributes(module[key])
                roots[f"{name}.{key}"] = {module[key]}
                continue
            hints = (module[key], type(module[key]), module.get("__annotations__", {}).get(key))
            roots[f"{name}.{key}>"] = {c for h in hints for c in types_in(h, module["__name__"])}
            if isinstance(module[key], dict):
                yield f"{name}.{key}", list(map(str, module[key]))
    yield from reached(roots, trails)


def flags() -> Iterator[tuple[str, list[str]]]:
    """Yield each command with the flags that its help lists."""
    for module, commands in COMMANDS.items():
        for command in commands:
            sys.argv = [module.partition(".")[0], *command.split(), "--help"]
            text = io.StringIO()
            with contextlib.redirect_stdout(text), contextlib.redirect_stderr(text):
                try:
                    code = importlib.import_module(module).main()
                except SystemExit as end:
                    code = end.code
            if not code:
                heads = " ".join(re.findall(r"(?m)^ {1,6}(-.*?)(?:  |$)", text.getvalue()))
                listed = re.findall(r"(?<!\S)--?[a-z][\w-]*", heads)
                yield " ".join(sys.argv[:-1]), ["--help", *listed]


if __name__ == "__main__":
    print(json.dumps(dict([*names(Path(sys.argv[1]), sys.argv[2:]), *flags()])))
