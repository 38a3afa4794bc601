"""The drawn bugs as mutants. They stay apart from the written mutants, which shape chaos."""

import importlib
import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import NoReturn

from tests.mutants.patches import Patches
from tests.mutants.planted.draw import INVENTED

TOPICS = ("users", "watches", "requests", "storage", "members", "invented")
PANIC_EXIT = 2

Plant = Callable[[Patches], None]


@dataclass(frozen=True, slots=True)
class Bug:
    """A bug that is planted in our server. Either etcd has fixed it, or it is invented.

    Attributes:
        number: its key in candidates.tsv, or "" for an invented bug.
        users, tls: whether chaos needs ``--user`` or ``--tls`` for it.
    """

    name: str
    number: str
    draw: int
    users: bool
    tls: bool
    plant: Plant


_BUGS: dict[str, Bug] = {}


def bug(
    number: str, *, draw: int, users: bool = False, tls: bool = False
) -> Callable[[Plant], Plant]:
    """Register the function as a bug under its own name, with dashes."""

    def register(plant: Plant) -> Plant:
        name = plant.__name__.replace("_", "-")
        _BUGS[name] = Bug(name, number, draw, users, tls, plant)
        return plant

    return register


def invented(plant: Plant) -> Plant:
    """Register the function as a bug that does not come from etcd's changelogs."""
    return bug("", draw=INVENTED)(plant)


def bugs() -> dict[str, Bug]:
    """Return all bugs by name."""
    for topic in TOPICS:
        importlib.import_module(f"{__package__}.bugs.{topic}")
    return dict(sorted(_BUGS.items()))


def panic(reason: str) -> NoReturn:
    """End the process as a Go panic does. An exception might be caught and answered."""
    os.write(2, f"panic: {reason}\n".encode())
    os._exit(PANIC_EXIT)
