"""A mutant whose patch no longer fits its target raises TypeError instead of showing its bug."""

import inspect
from collections.abc import Callable
from typing import Any

from tests.mutants.patches import Patches
from tests.mutants.written.registry import mutants


def accepts(patch: Callable[..., Any], original: Callable[..., Any], *first: object) -> None:
    """Raise TypeError unless the patch takes `first`, then every argument of the original."""
    if inspect.isfunction(patch) and inspect.isfunction(original):
        parameters = inspect.signature(original).parameters.values()
        positional = [p for p in parameters if p.kind <= p.POSITIONAL_OR_KEYWORD]
        named = {p.name: p for p in parameters if p.kind is p.KEYWORD_ONLY}
        inspect.signature(patch).bind(*first, *positional, **named)


class CheckedPatches(Patches):
    def set(self, owner: Any, name: str, value: Any) -> None:
        accepts(value, getattr(owner, name))
        super().set(owner, name, value)

    def around(self, owner: Any, name: str) -> Callable[[Callable[..., Any]], None]:
        replace = super().around(owner, name)

        def checked(patch: Callable[..., Any]) -> None:
            accepts(patch, getattr(owner, name), "original")
            replace(patch)

        return checked


def test_every_patch_takes_the_arguments_of_its_target() -> None:
    misfits = []
    for mutant in mutants().values():
        patches = CheckedPatches()
        try:
            mutant.patch(patches)
        except TypeError as error:
            misfits.append(f"{mutant.name}: {error}")
        finally:
            patches.undo()
    assert misfits == []
