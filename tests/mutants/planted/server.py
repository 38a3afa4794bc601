"""Start a member with a drawn bug: ``python -m tests.mutants.planted.server NAME <flags>``."""

import sys
from collections.abc import Sequence

from kvstore.cli.main import main as kvstore
from tests.mutants.patches import Patches
from tests.mutants.planted.registry import bugs
from tests.mutants.programs import module_program

UNBROKEN = "unbroken"
"""The name that plants nothing."""


def program(name: str) -> tuple[str, ...]:
    return module_program(__name__, name)


def main(arguments: Sequence[str]) -> int:
    name, *flags = arguments
    if name != UNBROKEN:
        bugs()[name].plant(Patches())
    return kvstore(["server", *flags])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
