"""The interface for faults that choose a write by its object, and not only by its kind."""

from collections.abc import Callable
from dataclasses import dataclass

from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.requests import Request


@dataclass(frozen=True, slots=True, repr=False)
class Attempt:
    """One try of a write that is not on a Lease or an Event.

    Attributes:
        name: the object's name, or else its generateName.
        lag: silences the watches on its resource for some seconds, and returns their number.
    """

    caller: str
    request: Request
    name: str
    body: bytes
    call: Call
    lag: Callable[[float], int]


class WriteRule:
    """Decides which writes fail. The proxy calls these methods in its event loop."""

    def refuses(self, attempt: Attempt) -> str:
        """Return a fault's name to fail the write with 500, or "" to forward it."""
        return ""

    def loses(self, attempt: Attempt, response: bytes) -> bool:
        """Return whether to replace a successful write's response with 504."""
        return False
