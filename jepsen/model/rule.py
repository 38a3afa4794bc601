"""The form of the model's rules.

A rule gets the state, a request and the server's response. It raises `Refused` before it changes
anything, or else applies the request and returns the right response. It takes from the server's
response only what the API leaves to the server, such as a new lease's ID.
"""

from collections.abc import Callable, Iterable
from typing import Any

from jepsen.model.state import State
from kvstore.api.errors import Status

type Rule = Callable[[State, Any, Any], Any]


class Refused(Exception):
    """The request must fail. The server may choose among `statuses`."""

    def __init__(self, *statuses: Status) -> None:
        super().__init__(statuses)
        self.statuses = statuses


class Wrong(Exception):
    """A field that the server may choose is outside its bounds. The text continues "it …"."""


def require(condition: object, *otherwise: Status) -> None:
    if not condition:
        raise Refused(*otherwise)


def refuse_with(statuses: Iterable[Status]) -> None:
    """Raise `Refused` if there is any status."""
    if found := tuple(statuses):
        raise Refused(*found)


def expect(condition: object, otherwise: str) -> None:
    if not condition:
        raise Wrong(otherwise)


def empty(response: Any) -> Any:
    """Return a response of the same type without any field."""
    return type(response)()
