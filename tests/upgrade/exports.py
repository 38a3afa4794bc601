"""Print the exported names and the flags of one version as JSON: ``python exports.py TREE``.

It runs with that version on the path, so it imports nothing from the tests.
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
from typing import Any

PACKAGES = ("kvstore", "raft", "jepsen")
DOCUMENTED = (
    "kvstore.client",
    "kvstore.peer.transport",
    "kvstore.testing.plugin",
    "kvstore.testing.processes",
)
"""Modules that are public even in a version where they have no ``__all__``."""
COMMANDS = {
    "kvstore.cli.main": (
        *("server", "local", "fault", "certs", "put", "get", "del", "watch", "version"),
        *("snapshot save", "snapshot status", "snapshot restore"),
        *("defrag", "history", "status", "ui"),
        *("txn", "lock", "elect", "export", "import", "du", "compaction", "move-leader"),
        *("member add", "member list", "member update", "endpoint health", "endpoint hashkv"),
        *("lease keep-alive", "lease timetolive", "user add", "user get", "user passwd"),
        *("role grant-permission", "role revoke-permission", "completion"),
    ),
    "jepsen.__main__": (
        *("chaos", "power", "sim", "soak", "check", "mutants", "emptied", "hunts", "fuzz"),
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
def sources_of_classes(module: str) -> dict[str, str]:
    """Return them by name. `inspect.getsource` would parse the module again for each class."""
    source = inspect.getsource(sys.modules[module])
    lines = source.split("\n")
    return {
        node.name: "\n".join(lines[node.lineno - 1 : node.end_lineno])
        for node in ast.parse(source).body
        if isinstance(node, ast.ClassDef)
    }


def attributes(cls: type) -> list[str]:
    """Return the public methods and attributes that our own code gives a class."""
    found: set[str] = set()
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in PACKAGES:
            found.update(vars(base), inspect.get_annotations(base))
            source = sources_of_classes(base.__module__)[base.__qualname__]
            found.update(re.findall(r"\bself\.(\w+)", source))
    return [name + signature(getattr(cls, name, None)) for name in found if name[0] != "_"]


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


def names(tree: Path) -> Iterator[tuple[str, list[str]]]:
    """Yield each public module, class and registry with what it offers."""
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
            elif isinstance(module[key], dict):
                yield f"{name}.{key}", list(map(str, module[key]))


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
    print(json.dumps(dict([*names(Path(sys.argv[1])), *flags()])))
