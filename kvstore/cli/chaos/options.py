"""The defaults and option types that the tests of a program and of the server share."""

import argparse
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from kvstore.nemesis.catalogue import FAULTS
from kvstore.text.spelling import did_you_mean, meant

SIZE: Final = 3
SECONDS: Final = 60
KUBERNETES_S: Final = 90
FAULT_S: Final = 2.0


def choose_times(
    options: argparse.Namespace, best: Sequence[str], seconds: float, fault_s: float
) -> None:
    """Set the default run and fault durations, and the faults that the run must include."""
    # A fault can last a whole lease TTL, so by default run until all of `best` were injected.
    open_ended = not options.seconds and not options.named_faults
    options.owed = [n for n in options.faults if options.every_fault or (open_ended and n in best)]
    options.has_seconds = bool(options.seconds)
    options.seconds = options.seconds or seconds
    options.fault_seconds = options.fault_seconds or fault_s


def names_among(known: Iterable[str]) -> Callable[[str], tuple[str, ...]]:
    def parse(text: str) -> tuple[str, ...]:
        chosen = tuple(text.replace(",", " ").split())
        if not chosen:
            raise argparse.ArgumentTypeError("names none")
        for name in chosen:
            if name not in known:
                hint = did_you_mean(meant(name, known))
                listed = "those in --list-faults" if known is FAULTS else ", ".join(known)
                raise argparse.ArgumentTypeError(f"{name!r} is not one of {listed}{hint}")
        return chosen

    return parse
