"""What the dashboard knows about the faults of a local cluster.

The catalogue itself is in a higher layer, so ``kvstore ui`` describes it with these types. No
fault is named here.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from kvstore.dashboard.arguments import Json


@dataclass(frozen=True, slots=True)
class Field:
    """One input.

    Attributes:
        default: the value that applies if it stays empty.
        choices: its possible values; empty for free text.
        takes_several_choices: its text lists any number of `choices`, with commas between them.
    """

    name: str
    label: str
    help: str
    default: str
    required: bool
    takes_members: bool
    choices: Sequence[str]
    takes_several_choices: bool


@dataclass(frozen=True, slots=True)
class Form:
    """One fault, as the page offers it.

    Attributes:
        instant: it leaves nothing to heal, so it takes no duration.
        needs_proxies: it works only on a cluster that was started with ``--faults``.
        on_calls: it hits the calls of clients.
        as_root: it needs root's password once authentication is enabled.
        discards: the data that it discards, as a noun phrase; "" if none.
    """

    name: str
    summary: str
    description: str
    fields: Sequence[Field]
    instant: bool
    needs_proxies: bool
    on_calls: bool
    as_root: bool
    discards: str


@dataclass(frozen=True, slots=True)
class Command:
    """A request to the cluster. `words` follow `name` in the equivalent ``kvstore fault``."""

    name: str
    words: Sequence[str] = ()
    arguments: list[object] = field(default_factory=list)
    keywords: dict[str, object] = field(default_factory=dict)
    for_s: float | None = None


@dataclass(frozen=True, slots=True)
class Faults:
    """The interface for injecting faults into a running ``kvstore local``."""

    forms: Mapping[str, Form]
    parse: Callable[[str, Mapping[str, str], str], Command]
    """Takes a fault's name, the texts of its fields, and a duration or "". Raises ValueError."""
    send: Callable[[Command, str], tuple[str, str]]
    """Blocks until a command has run. Takes root's password, and returns the output and error."""
    logs: Callable[[bool], Json]
    """Blocks until the ends of the Raft logs are read. Takes whether keys may be shown."""
    command: str
    """``kvstore fault`` with the flags that reach the same cluster."""
