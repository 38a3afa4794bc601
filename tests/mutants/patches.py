"""Changes the server's real classes in this process, so the server needs no hooks for its bugs."""

import functools
from collections.abc import Callable, MutableMapping
from typing import Any, Final

_ABSENT: Final = object()


class Patches:
    """Changes to classes, modules and tables. `undo` reverts them in reverse order.

    Attributes:
        calls: number of calls of each patched function. A mutant whose functions are never called
            breaks nothing. (Uses of a patched number are not counted.)
    """

    def __init__(self, on_first_call: Callable[[str], None] = lambda name: None) -> None:
        """`on_first_call` is called with a patch's name when that patch first runs."""
        self.calls: dict[str, int] = {}
        self._on_first_call = on_first_call
        self._undo: list[Callable[[], None]] = []

    def set(self, owner: Any, name: str, value: Any) -> None:
        """Replace an attribute of a class or module. Raises AttributeError if it does not exist."""
        getattr(owner, name)
        old = vars(owner).get(name, _ABSENT)
        self._undo.append(
            lambda: delattr(owner, name) if old is _ABSENT else setattr(owner, name, old)
        )
        setattr(owner, name, self._counted(f"{_name_of(owner)}.{name}", value))

    def around(self, owner: Any, name: str) -> Callable[[Callable[..., Any]], None]:
        """Return a decorator that installs ``function(original, *args)`` as ``owner.name``."""

        def replace(instead: Callable[..., Any]) -> None:
            self.set(owner, name, _calls(instead, getattr(owner, name)))

        return replace

    def instead(self, owner: Any, name: str) -> Callable[[Callable[..., Any]], None]:
        """Like `around`, but the decorated function does not receive the original."""
        return lambda function: self.set(owner, name, function)

    def around_item(
        self, table: MutableMapping[Any, Any], key: Any
    ) -> Callable[[Callable[..., Any]], None]:
        """Like `around`, for an entry of a dispatch table."""

        def replace(instead: Callable[..., Any]) -> None:
            old = table[key]
            self._undo.append(lambda: table.__setitem__(key, old))
            table[key] = self._counted(str(key), _calls(instead, old))

        return replace

    def _counted(self, name: str, value: Any) -> Any:
        if isinstance(value, property):
            return property(self._counted(name, value.fget))
        if not callable(value):
            return value
        self.calls[name] = 0

        @functools.wraps(value)
        def counted(*arguments: Any, **named: Any) -> Any:
            self.calls[name] += 1
            if self.calls[name] == 1:
                self._on_first_call(name)
            return value(*arguments, **named)

        return counted

    def undo(self) -> None:
        while self._undo:
            self._undo.pop()()


def _calls(instead: Callable[..., Any], original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def patched(*arguments: Any, **named: Any) -> Any:
        return instead(original, *arguments, **named)

    return patched


def _name_of(owner: Any) -> str:
    return str(owner.__name__).rpartition(".")[2]
