"""How often each check finds its buggy program under the default faults, and blames the twin.

The program "keeps_leading" needs Kubernetes and ``make tools``.
"""

import argparse
import shlex

from tests.clients.install import KUBERNETES
from tests.detection.chaos_runs import Program, add_options, errors, measure, select
from tests.detection.controllers import OPERATORS
from tests.detection.twins import services
from tests.detection.twins.pairs import ON_ETCD, ON_KUBERNETES, Pair

TWINS = ("bug", "fixed")


def service(pair: Pair, twin: str) -> Program:
    command = ["python", services.__file__]
    options = ["--strict", f"--copies={pair.copies}"]
    if pair.is_denied:
        options.append(f"--deny={pair.check}")
    if pair.has_load:
        options.append(f"--load={shlex.join([*command, 'load'])}")
    symptoms = errors(pair.check) if twin == "bug" else []
    return Program(f"{pair.name}_{twin}", [*options, "--", *command, pair.name, twin], symptoms)


def controller(check: str, name: str, twin: str) -> Program:
    command = ["env", f"PYTHONPATH={KUBERNETES}", "python", str(OPERATORS / f"{name}.py"), twin]
    arguments = ["--strict", "--kubernetes", "--copies=2", "--", *command]
    symptoms = errors(check) if twin == "bug" else []
    return Program(f"{name}_{twin}", arguments, symptoms, has_controller_manager=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--only", choices=TWINS)
    add_options(parser, seeds=3, jobs=8)
    options = parser.parse_args()
    known = [*(pair.name for pair in ON_ETCD), *ON_KUBERNETES.values()]
    names = select(parser, options.names, known)
    programs = []
    for twin in [options.only] if options.only else TWINS:
        programs += [service(pair, twin) for pair in ON_ETCD if pair.name in names]
        for check, name in ON_KUBERNETES.items():
            if name in names:
                programs.append(controller(check, name, twin))
    measure(programs, options)


if __name__ == "__main__":
    main()
