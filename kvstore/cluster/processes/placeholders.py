"""Finds ``{endpoints}``, ``{urls}`` and ``{copy}`` in an argument of a user's command.

An argument may be a program that gives the same braces a meaning of its own. They stay text after
``$``, ``#`` or ``%``, inside a second pair of braces, and in a Python format string whose code
defines that name. Without such a definition, the format string needs the placeholder filled in.
"""

import ast
import re
import shlex
import warnings
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

_BRACES: Final = re.compile(r"(?<![$#%])(?!(?<=\{)\{\w+\}\})\{(endpoints|urls|copy)\}")
_MARK: Final = re.compile(r"_kvstore_([a-z]+)_(\d+)_")
"""Stands in for braces, with their name and offset. It survives a shell's and Python's parser."""
_HERE_DOCUMENT: Final = re.compile(r"<<-?\s*\\?['\"]?(\w+)[^\n]*\n(.*?)\n\t*\1$", re.S | re.M)


def fill(word: str, values: Mapping[str, str]) -> str:
    """Return an argument with each placeholder replaced by the value for its name."""
    for found in reversed(_placeholders(word)):
        word = word[: found.start()] + values[found[1]] + word[found.end() :]
    return word


def names_in(word: str) -> set[str]:
    """Return the names of the placeholders that `fill` would replace."""
    return {found[1] for found in _placeholders(word)}


def _placeholders(word: str) -> list[re.Match[str]]:
    marked = _BRACES.sub(lambda found: f"_kvstore_{found[1]}_{found.start()}_", word)
    fields = {offset for text in _programs(marked) for offset in _python_fields(text)}
    return [found for found in _BRACES.finditer(word) if found.start() not in fields]


def _programs(text: str) -> Iterator[str]:
    """Yield a text that has marks, and each part that a shell might pass on to a program."""
    if not _MARK.search(text):
        return
    yield text
    yield from (found[2] for found in _HERE_DOCUMENT.finditer(text))
    words = shlex.shlex(text, posix=True, punctuation_chars=True)
    words.whitespace_split = True
    with suppress(ValueError):  # a quote is not closed
        for word in words:
            if word != text:
                yield from _programs(word)


def _python_fields(text: str) -> Iterator[int]:
    """Yield the offsets of the marks for which Python code has a value of its own."""
    try:
        with warnings.catch_warnings(action="ignore"):
            nodes = list(ast.walk(ast.parse(text)))
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return
    variables = _variables(nodes)
    for node in nodes:
        match node:
            case ast.JoinedStr(parts):
                yield from _offsets(parts, variables)
            case ast.Call(ast.Attribute(ast.Constant() as template, "format"), _, keywords):
                given = {each.arg for each in keywords if each.arg}
                has_mapping = len(given) < len(keywords)
                yield from _offsets([template], given | variables if has_mapping else given)


def _offsets(parts: list[ast.expr], names: set[str]) -> list[int]:
    texts = (str(part.value) for part in parts if isinstance(part, ast.Constant))
    return [int(offset) for text in texts for name, offset in _MARK.findall(text) if name in names]


def _variables(nodes: list[ast.AST]) -> set[str]:
    """Return the names that code defines. ``urls = f"{urls}/path"`` needs the placeholder."""
    names = set()
    circular = set()
    for node in nodes:  # an assignment comes before its target
        match node:
            case ast.Assign([ast.Name(name) as target], value):
                strings = (each for each in ast.walk(value) if isinstance(each, ast.JoinedStr))
                # A shell's ``copy={copy}`` is valid Python too.
                is_placeholder = isinstance(value, ast.Name) and _MARK.fullmatch(value.id)
                if is_placeholder or any(_offsets(string.values, {name}) for string in strings):
                    circular.add(target)
            case ast.Name(name, ast.Store()) if node not in circular:
                names.add(name)
            case ast.arg(name):
                names.add(name)
    return names
