"""How often ``kvstore chaos --kubernetes --compare`` finds bugs, and blames correct programs.

It uses the default faults and no assertion, and needs Kubernetes. Build the controller-runtime
operator in `operator` with ``go mod tidy && go build``, and name the program in
KVSTORE_TEST_OPERATOR. kopf needs ``make tools``. The control plane has no controller manager,
which would only take CPU time, or compete with the one under test.

The comparison was tuned on these programs, so this is not an independent measure.
"""

import argparse
import os
import shutil
import sys
from pathlib import Path

from kvstore.cluster.kubernetes.programs import CONTROLLER_MANAGER, KUBECTL
from kvstore.cluster.kubernetes.programs import require as require_program
from tests.clients.install import KOPF, KUBERNETES, require
from tests.detection.chaos_runs import Program, add_options, errors, measure, select

VARIABLE = "KVSTORE_TEST_OPERATOR"
SOURCE = Path(__file__).parent / "operator"
FINDINGS = {
    "leaked-child": ("left-over",),
    "missing-child": ("missing",),
    "duplicate": ("left-over",),
    "dropped-reconcile": ("missing", "different", "left-over"),
    "two-leaders": ("two-leaders",),
    "stale-cache": ("left-over",),
    "replaced-password": ("different",),
}
"""Bug -> the kinds of finding that fit it. The bug `panic` is not here: it only gets a note."""
CORRECT = ("twin", "kopf", CONTROLLER_MANAGER)


def operator() -> str:
    """Return the path of the compiled operator, or exit with advice."""
    if program := shutil.which(os.environ.get(VARIABLE, "")):
        return os.path.abspath(program)
    sys.exit(
        f"{VARIABLE} does not name a program. Run `go mod tidy && go build` in {SOURCE}, "
        f"and set {VARIABLE} to {SOURCE / 'operator'}."
    )


def words(name: str) -> list[str]:
    """Return the end of the command line for a bug or a correct program."""
    if name == CONTROLLER_MANAGER:
        script = 'exec "$@" --kubeconfig="$KUBECONFIG"'  # it ignores the variable
        flags = ["--secure-port=0", "--flex-volume-plugin-dir={directory}/volumes"]
        command = ["sh", "-c", script, "sh", require_program(name), *flags]
        return ["--copies=2", f"--apply={SOURCE / 'deployment.yaml'}", "--", *command]
    objects = [f"--apply={SOURCE / file}" for file in ("crd.yaml", "sample.yaml")]
    if name == "kopf":  # a standalone kopf has no election, so it gets one copy
        libraries = f"PYTHONPATH={KUBERNETES}{os.pathsep}{KOPF}"
        command = ["python", "-m", "kopf", "run", "--standalone", "-A", str(SOURCE / "handlers.py")]
        return ["--restartable", *objects, "--", "env", libraries, *command]
    bug = [] if name == "twin" else [f"--bug={name}"]
    return ["--copies=2", *objects, "--", operator(), "--leader-elect", *bug]


def program(name: str) -> Program:
    arguments = ["--kubernetes", "--strict", "--compare", *words(name)]
    return Program(name, arguments, errors(*FINDINGS.get(name, ())), has_controller_manager=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", choices=("bugs", "correct"))
    parser.add_argument("names", nargs="*", help=f"{', '.join(FINDINGS)}; or {', '.join(CORRECT)}")
    add_options(parser, seeds=5, jobs=1)
    options = parser.parse_args()
    names = select(parser, options.names, FINDINGS if options.programs == "bugs" else CORRECT)
    if "kopf" in names:
        require(KOPF)
    require_program(CONTROLLER_MANAGER if CONTROLLER_MANAGER in names else KUBECTL)
    measure([program(name) for name in names], options)


if __name__ == "__main__":
    main()
