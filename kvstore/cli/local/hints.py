"""The commands that messages tell the user to run, spelt so that they work in another terminal."""

import argparse
import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from kvstore.cli.local.description import DIRECTORY_VARIABLE
from kvstore.cli.local.lookup import DEFAULTS


def kvstore_command() -> str:
    """Return the command that runs this program in another terminal, in the same directory."""
    script = Path(sys.executable).with_name("kvstore")
    if not script.exists() and os.path.exists(sys.executable):
        return shlex.join([sys.executable, "-m", "kvstore"])
    if str(script.parent) in ("/usr/bin", "/usr/local/bin"):
        return "kvstore"
    # Use a path, since our virtual or conda environment may not be active in the other terminal.
    with suppress(FileNotFoundError):  # the working directory was removed
        if (here := Path.cwd()) in script.parent.parents:
            script = script.relative_to(here)
    return shlex.quote(str(script))


def fault_command(directory: Path) -> str:
    """Return the ``kvstore fault`` that reaches this cluster, even if several clusters run."""
    return f"{kvstore_command()} fault{_data_dir_flag(directory)}"


def stop_command(directory: Path) -> str:
    return f"{kvstore_command()} local --stop{_data_dir_flag(directory)}"


def _data_dir_flag(directory: Path) -> str:
    has_others = any(other.exists() for other in DEFAULTS if other != directory)
    is_found = directory in DEFAULTS and not has_others and DIRECTORY_VARIABLE not in os.environ
    return "" if is_found else f" --data-dir={shlex.quote(str(directory))}"


def plain_start(arguments: Sequence[str]) -> list[str]:
    """Remove --reset and --restore from a start. Advice that repeated them would discard data."""
    at = arguments.index("--") if "--" in arguments else len(arguments)
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    for flag in ("--reset", "--restore", "--yes"):
        parser.add_argument(flag, nargs="?")
    return [*parser.parse_known_args(arguments[:at])[1], *arguments[at:]]


def repair_command(arguments: Sequence[str], *, agrees: bool = False) -> str:
    """Return the command that repairs and starts a stopped cluster. `agrees` accepts a loss."""
    at = arguments.index("--") if "--" in arguments else len(arguments)
    own = arguments[:at]
    command = arguments[at:]
    flags = ["--repair", "--yes"] if agrees else ["--repair"]
    words = [*own, *(flag for flag in flags if flag not in own), *command]
    text = f"{kvstore_command()} local {shlex.join(words)}"
    if not os.path.exists(sys.executable):
        with_make = shlex.quote(f"ARGS={shlex.join(words)}")
        text += (
            f"\nThat needs kvstore, which is gone from {sys.prefix}. Install it again first."
            f" In kvstore's clone, this does both:\n  make cluster {with_make}"
        )
    return text
