"""Lists the mutants that mutmut's operators make of a file's functions."""

import textwrap
from collections import Counter
from dataclasses import dataclass, field
from itertools import accumulate
from pathlib import Path

import libcst as cst
from libcst.metadata import PositionProvider, WhitespaceInclusivePositionProvider
from mutmut.mutation.mutators import mutation_operators


@dataclass(frozen=True)
class Mutant:
    path: Path
    function: str
    """The qualified name of the outermost function around the change."""
    line: int
    statement: range
    """A test can notice the change only if it runs one of these lines."""
    before: str
    after: str
    repetition: int
    """How often the function has the same change further up."""
    original: str = field(repr=False)
    span: tuple[int, int]
    replacement: str

    @property
    def source(self) -> str:
        return self.original[: self.span[0]] + self.replacement + self.original[self.span[1] :]

    @property
    def key(self) -> str:
        """A name that stays the same while other lines of the file change."""
        return f"{self.path}\t{self.function}\t{self.before}\t{self.after}\t{self.repetition}"

    def __str__(self) -> str:
        return f"{self.path}:{self.line} in {self.function}\n  - {self.before}\n  + {self.after}"


def mutants_of(path: Path) -> list[Mutant]:
    source = path.read_text()
    tree = cst.MetadataWrapper(cst.parse_module(source), unsafe_skip_copy=True)
    visitor = _Visitor(path, source, tree.module)
    tree.visit(visitor)
    return visitor.mutants


def _only_rewords(kind: str, node: cst.CSTNode) -> bool:
    """Only a test that repeats a message letter by letter would catch such a mutant."""
    is_phrase = isinstance(node, cst.SimpleString) and " " in node.value
    return is_phrase or kind in ("string.lower", "string.upper")


class _Visitor(cst.CSTVisitor):
    """Unlike mutmut's own visitor, it enters properties and other decorated functions."""

    METADATA_DEPENDENCIES = (PositionProvider, WhitespaceInclusivePositionProvider)

    def __init__(self, path: Path, source: str, module: cst.Module) -> None:
        self.mutants: list[Mutant] = []
        self._path, self._source, self._module = path, source, module
        self._line_starts = [0, 0, *accumulate(len(line) + 1 for line in source.split("\n"))]
        self._ancestors: list[cst.CSTNode] = []
        self._seen = Counter[tuple[str, str, str]]()

    def on_visit(self, node: cst.CSTNode) -> bool:
        self._ancestors.append(node)
        computed_default = isinstance(node, cst.Param) and not isinstance(
            node.default, cst.Name | cst.BaseNumber | cst.SimpleString
        )
        if computed_default or isinstance(node, cst.Annotation | cst.Decorator):
            return False  # it has run before a mutant is planted
        if isinstance(node, cst.BaseParenthesizableWhitespace):
            return False
        if function := self._function():
            for node_type, kind, operator in mutation_operators:
                if isinstance(node, node_type) and not _only_rewords(kind, node):
                    for changed in operator(node):
                        self._add(function, node, changed)
        return True

    def on_leave(self, original_node: cst.CSTNode) -> None:
        self._ancestors.pop()

    def _function(self) -> str | None:
        names = []
        for node in self._ancestors:
            if type(node) in (cst.ClassDef, cst.FunctionDef):
                names.append(node.name.value)
            if type(node) is cst.FunctionDef:
                return ".".join(names)
        return None

    def _add(self, function: str, node: cst.CSTNode, changed: cst.CSTNode) -> None:
        source, starts = self._source, self._line_starts
        position = self.get_metadata(PositionProvider, node).start
        extent = self.get_metadata(WhitespaceInclusivePositionProvider, node)
        start, end = (starts[at.line] + at.column for at in (extent.start, extent.end))
        replacement = self._module.code_for_node(changed)
        if isinstance(node, cst.BaseCompoundStatement):
            replacement = textwrap.indent(replacement, " " * position.column)
        head = source[starts[extent.start.line] : start]
        tail = source[end : starts[extent.end.line + 1]]
        before, after = (
            " ".join((head + middle + tail).split()) for middle in (source[start:end], replacement)
        )
        statement = next(n for n in reversed(self._ancestors) if isinstance(n, cst.BaseStatement))
        lines = self.get_metadata(PositionProvider, statement)
        self.mutants.append(
            Mutant(
                path=self._path,
                function=function,
                line=position.line,
                statement=range(lines.start.line, lines.end.line + 1),
                before=before,
                after=after,
                repetition=self._seen[function, before, after],
                original=source,
                span=(start, end),
                replacement=replacement,
            )
        )
        self._seen[function, before, after] += 1
