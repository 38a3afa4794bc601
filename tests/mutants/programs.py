"""Commands that start a broken member, whatever the working directory is."""

import shlex
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def module_program(module, *arguments):
    """Return the command that runs a module of the tests, which are not installed."""
    return ("env", f"PYTHONPATH={ROOT}", sys.executable, "-P", "-m", module, *arguments)


def write_wrapper(path, program):
    """Write a script for ``--binary`` that runs the program, and return its path."""
    path.write_text(f'#!/bin/sh\nexec {shlex.join(program)} "$@"\n')
    path.chmod(0o755)
    return path
