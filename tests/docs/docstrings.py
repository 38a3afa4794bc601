"""Renders classes and functions as Markdown. griffe reads their docstrings.

Signatures come from the imported objects, because many methods are wrappers made at import time.
"""

import functools
import inspect
import re
from annotationlib import Format
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

import griffe

WIDTH = 80
_LISTS = {"parameters": "Arguments", "attributes": "Attributes", "raises": "Raises"}
_CODE = re.compile(r"(^```.*?^```|^#[^\n]*|\[[^\]]*\]\()|`([^`]+)`", re.DOTALL | re.MULTILINE)


def page(parts: Iterable[str]) -> str:
    """Join the parts, and link each mention of a class or method to its heading."""
    text = "\n\n".join(filter(None, parts))
    names = set(re.findall(r"^#+ `([A-Z][\w.]*)`$", text, re.MULTILINE))

    def link(match: re.Match[str]) -> str:
        return f"[{match[0]}](#{anchor(match[2])})" if match[2] in names else match[0]

    return _CODE.sub(link, text) + "\n"


def anchor(name: str) -> str:
    return name.lower().replace(".", "")


def members(cls: type) -> dict[str, object]:
    """Return the public methods and properties that kvstore gives a class, in source order."""
    bases = list(reversed(cls.__mro__))
    bases.sort(key=inspect.isabstract)  # an abstract base comes last
    return {
        name: getattr(cls, name)
        for base in bases
        if base.__module__.startswith("kvstore.")
        for name, member in vars(base).items()
        if not name.startswith("_") and (callable(member) or isinstance(member, property))
    }


def of_class(
    cls: type, *, constructor: bool = False, without: Collection[str] = (), level: int = 2
) -> Iterator[str]:
    """Yield the paragraphs for a class and its members."""
    yield f"{'#' * level} `{cls.__name__}`"
    if constructor:
        yield signature(cls.__name__, cls.__init__, returns=False)
    yield from prose(cls.__doc__)
    if constructor:
        yield from prose(cls.__init__.__doc__)
    attributes = [
        (name, attribute.docstring.value)
        for name, attribute in _source(inspect.getfile(cls))[cls.__name__].members.items()
        if attribute.docstring and not name.startswith("_") and name not in members(cls)
    ]
    yield _list("Attributes", attributes)
    for name, member in members(cls).items():
        if name not in without:
            yield from of_function(f"{cls.__name__}.{name}", member, level + 1)


def of_function(name: str, function, level: int = 2) -> Iterator[str]:
    """Yield the paragraphs for a function, method or property."""
    assert function.__doc__, f"{name} needs a docstring"
    short_name = name.rpartition(".")[2]
    yield f"{'#' * level} `{name}`"
    if isinstance(function, property):
        yield f"```python\n{short_name}: {_type(_inspect(function.fget).return_annotation)}\n```"
    else:
        yield signature(short_name, function)
    yield from prose(function.__doc__)


def signature(name: str, function, *, returns: bool = True) -> str:
    """Return a code block with the signature, without ``self`` and private arguments."""
    found, words = _inspect(function), []
    for each in found.parameters.values():
        if each.name == "self" or each.name.startswith("_"):
            continue
        if each.kind is each.KEYWORD_ONLY and not any(word.startswith("*") for word in words):
            words.append("*")
        word = {each.VAR_POSITIONAL: "*", each.VAR_KEYWORD: "**"}.get(each.kind, "") + each.name
        if each.annotation is not each.empty:
            word += f": {_type(each.annotation)}"
        if each.default is not each.empty:
            word += f" = {_default(each.default)}"
        words.append(word)
    start = f"async {name}" if inspect.iscoroutinefunction(function) else name
    end = f" -> {_type(found.return_annotation)}" if returns else ""
    if not inspect.isasyncgenfunction(function):  # a blocking wrapper copies its annotations
        end = re.sub(r"(?:Async)?Generator\[(.*?)(?:, None)*\]$", r"Iterator[\1]", end)
    text = f"{start}({', '.join(words)}){end}"
    if len(text) > WIDTH:
        text = "\n".join([f"{start}(", *(f"    {word}," for word in words), f"){end}"])
    return f"```python\n{text}\n```"


def prose(docstring: str | None) -> Iterator[str]:
    """Yield the paragraphs of a Google-style docstring."""
    text = inspect.cleandoc(docstring or "").replace("``", "`").replace("::\n", ":\n")
    if text.startswith("Args:"):  # without a summary, `cleandoc` unindents the arguments
        text = re.sub(r"\n(?=[^\n])", "\n    ", text) if text[6] != " " else text
    sections = griffe.Docstring(f"\n{text}").parse(
        "google", warnings=False, returns_multiple_items=False, returns_named_value=False
    )
    for section in sections:
        kind = section.kind.value
        if kind == "text":
            yield section.value
        elif kind in ("returns", "yields"):
            yield f"**{kind.capitalize()}:** {_line(section.value[0].description)}"
        else:
            yield _list(_LISTS[kind], [(_name(item), item.description) for item in section.value])


def _name(item) -> str:
    """griffe reads an item for two names, ``read, write: ...``, as a name and a type."""
    return " ".join(str(part) for part in (getattr(item, "name", ""), item.annotation) if part)


def _list(title: str, items: list[tuple[str, str]]) -> str:
    lines = [f"- `{name}`: {_line(text)}" for name, text in items]
    return "\n".join([f"**{title}:**", "", *lines]) if lines else ""


def _line(text: str) -> str:
    return " ".join(text.replace("``", "`").split())


def _inspect(function) -> inspect.Signature:
    return inspect.signature(function, annotation_format=Format.STRING)


def _type(annotation: object) -> str:
    text = annotation if isinstance(annotation, str) else inspect.formatannotation(annotation)
    return re.sub(r"\bData\b", "str | bytes", re.sub(r"\b[a-z_]\w*\.(?=\w)", "", text))


def _default(value: object) -> str:
    """Show only literals: other values, such as Python's path, differ between machines."""
    is_literal = value in (None, ()) or type(value) in (bool, int, float, str, bytes)
    return repr(value) if is_literal else "..."


@functools.cache
def _source(file: str) -> griffe.Module:
    path = Path(file)
    return griffe.visit(path.stem, path, path.read_text())
