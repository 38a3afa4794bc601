"""How often ``kvstore chaos --kubernetes`` finds six kinds of bug, and blames correct controllers.

It uses the default faults and ``--strict``, and needs Kubernetes and ``make tools``. The programs
are in `operators`. A run has no controller manager, which would only take CPU time.
"""

import argparse
import os
from pathlib import Path

from kvstore.cluster.kubernetes.programs import KUBECTL, SCHEDULER
from kvstore.cluster.kubernetes.programs import require as require_program
from tests.clients.install import KOPF, KUBERNETES, require
from tests.detection.chaos_runs import Program, add_options, measure, select

LIMIT_S = 120.0
OPERATORS = Path(__file__).parent / "operators"
OPTIONS = {
    "election_raises": ["--copies=2"],
    "two_leaders": ["--copies=2"],
    "counter": ["--copies=2"],
    "two_writes": ["--restartable"],
    "generated_name": [f"--apply={OPERATORS / 'widgets.yaml'}"],
    "stale_cache": [],
}


def words(name: str, twin: str) -> list[str]:
    """Return the end of the command line. `twin` is "bug" or "fixed"."""
    if name == "scheduler":
        script = str(OPERATORS / "scheduler.sh")
        options = ["--copies=2", "--nodes=3", "--timeout=60", f"--check={script} check"]
        return [*options, "--", script, require_program(SCHEDULER)]
    libraries = f"PYTHONPATH={KUBERNETES}{os.pathsep}{KOPF}"
    return [*OPTIONS[name], "--", "env", libraries, "python", str(OPERATORS / f"{name}.py"), twin]


def program(name: str, twin: str) -> Program:
    arguments = ["--kubernetes", "--strict", *words(name, twin)]
    symptoms = ["  violation: "] if twin == "bug" else []
    return Program(name, arguments, symptoms, LIMIT_S, has_controller_manager=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("twin", choices=("bug", "fixed"))
    parser.add_argument("names", nargs="*", help=f"{', '.join(OPTIONS)}; if fixed, also scheduler")
    add_options(parser, seeds=10, jobs=3)
    options = parser.parse_args()
    names = select(parser, options.names, [*OPTIONS, *["scheduler"] * (options.twin == "fixed")])
    require_program(KUBECTL)
    require(KOPF)
    measure([program(name, options.twin) for name in names], options)


if __name__ == "__main__":
    main()
