"""Start a broken member: ``python -m tests.mutants.written.launch NAME server <flags>``."""

import sys
from collections.abc import Sequence

from tests.mutants.programs import module_program
from tests.mutants.written.registry import mutants

EXIT_REFUSED = 2
FIRST_CALL = "first call of the broken "
"""Printed to a member's log, followed by the name of the patched function."""


def program(name: str) -> tuple[str, ...]:
    """Return the command that starts a member with this mutant, for `kvstore.testing.Cluster`."""
    return module_program(__name__, name, "server")


def main(arguments: Sequence[str]) -> int:
    """Break this process, then run ``kvstore`` with the arguments after the name."""
    known = mutants()
    if len(arguments) < 2 or arguments[0] not in known or arguments[1] != "server":
        sys.stderr.write(f"{__doc__}\nNAME is one of:\n")
        sys.stderr.writelines(f"  {name}\n" for name in known)
        return EXIT_REFUSED
    from kvstore.cli.main import main as kvstore

    def called(name: str) -> None:
        sys.stderr.write(f"{FIRST_CALL}{name}\n")
        sys.stderr.flush()

    with known[arguments[0]].applied(called):
        sys.stderr.write(f"this member is broken on purpose: {arguments[0]}\n")
        return kvstore(arguments[1:])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
