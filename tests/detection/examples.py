"""How often default settings find each example's bug within a minute, and fail its twin.

The example "controller" runs only if it is named. It gets two minutes, and needs Kubernetes and
``make tools``.
"""

import argparse
from dataclasses import replace

from tests.clients.install import KUBERNETES
from tests.detection.chaos_runs import Program, add_options, measure, select
from tests.harness.chaos import FAULT_OF, SYMPTOMS, example

LIMIT_S = 60.0


def program(name: str, twin: str) -> Program:
    symptoms = [SYMPTOMS[name]] if twin == "bug" else []
    made = Program(f"{name}_{twin}", example(name, twin), symptoms, LIMIT_S)
    if name == "controller":
        return replace(made, limit_s=2 * LIMIT_S, variables={"PYTHONPATH": str(KUBERNETES)})
    return made


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=list(FAULT_OF))
    parser.add_argument("--only", choices=("fixed", "bug"))
    add_options(parser, seeds=10, jobs=4)
    options = parser.parse_args()
    names = select(parser, options.names, SYMPTOMS)
    twins = [options.only] if options.only else ("fixed", "bug")
    measure([program(name, twin) for twin in twins for name in names], options)


if __name__ == "__main__":
    main()
