"""Option types that the command lines share: numbers with bounds, and output paths."""

import argparse
import math
import os
from collections.abc import Callable
from pathlib import Path

from kvstore.text import quantities


def whole(least: int, most: int | None = None) -> Callable[[str], int]:
    """Return an option type for whole numbers from `least` to `most`, both included."""

    def parse(text: str) -> int:
        try:
            number = int(text)
        except ValueError:
            raise argparse.ArgumentTypeError(f"{text!r} is not a whole number") from None
        if number < least or (most is not None and number > most):
            bounds = f"{least} to {most}" if most is not None else f"at least {least}"
            raise argparse.ArgumentTypeError(f"{number} is not {bounds}")
        return number

    return parse


def above_zero(text: str) -> float:
    try:
        number = float(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a number") from None
    if not math.isfinite(number):
        raise argparse.ArgumentTypeError(f"{text} is not a finite number")
    if number <= 0:
        raise argparse.ArgumentTypeError(f"{text} is not greater than 0")
    return number


def time_limit(text: str) -> float:
    """Option type for a duration that may also be 0 or ``inf``. Returns seconds."""
    try:
        return float(text)
    except ValueError:
        return quantities.seconds_or_zero(text)


def output_file(text: str) -> Path:
    """Option type for a file to write, so that a wrong path fails before the work is done."""
    path = Path(text)
    if os.path.isdir(path):
        raise argparse.ArgumentTypeError(f"{path} is a directory")
    if not os.path.exists(path):
        _require_writable_directory(path.parent)
    elif not os.access(path, os.W_OK):
        raise argparse.ArgumentTypeError(f"no permission to write {path}")
    return path


def output_directory(text: str) -> Path:
    """Option type for a directory that is writable or can be created."""
    path = Path(text).absolute()
    _require_writable_directory(next(filter(os.path.lexists, (path, *path.parents))))
    return Path(text)


def _require_writable_directory(path: Path) -> None:
    if not os.path.isdir(path):
        raise argparse.ArgumentTypeError(f"{path} is not a directory")
    if not os.access(path, os.W_OK | os.X_OK):
        raise argparse.ArgumentTypeError(f"no permission to write in {path.absolute()}")
