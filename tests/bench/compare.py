"""How often ``kvstore chaos --kubernetes --compare`` finds bugs, and blames correct programs.

It uses the default faults and no assertion, and needs Kubernetes. Build the controller-runtime
operator in `operator` with ``go mod tidy && go build``, and name the program in
KVSTORE_TEST_OPERATOR. kopf needs ``make tools``. The control plane has no controller manager,
which would only take CPU time, or compete with the one under test.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kvstore.testing.kube.programs import CONTROLLER_MANAGER, KUBECTL
from kvstore.testing.kube.programs import require as require_program
from tests.clients.install import KOPF, KUBERNETES, require
from tests.jepsen.commands import BIN, ENVIRONMENT, start
from tests.kube.control_plane import without_controllers

HANG_S = 900.0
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
FINDING = re.compile(r"^\s*(error ([a-z-]+): .*)", re.MULTILINE)


def operator() -> str:
    """Return the path of the compiled operator, or exit with advice."""
    if program := shutil.which(os.environ.get(VARIABLE, "")):
        return os.path.abspath(program)
    sys.exit(
        f"{VARIABLE} does not name a program. Run `go mod tidy && go build` in {SOURCE}, "
        f"and set {VARIABLE} to {SOURCE / 'operator'}."
    )


def words(name: str, directory: Path) -> list[str]:
    """Return the end of the command line for a bug or a correct program."""
    if name == CONTROLLER_MANAGER:
        script = 'exec "$@" --kubeconfig="$KUBECONFIG"'  # it ignores the variable
        flags = ["--secure-port=0", f"--flex-volume-plugin-dir={directory / 'volumes'}"]
        command = ["sh", "-c", script, "sh", require_program(name), *flags]
        return ["--copies=2", f"--apply={SOURCE / 'deployment.yaml'}", "--", *command]
    objects = [f"--apply={SOURCE / file}" for file in ("crd.yaml", "sample.yaml")]
    if name == "kopf":  # a standalone kopf has no election, so it gets one copy
        libraries = f"PYTHONPATH={KUBERNETES}{os.pathsep}{KOPF}"
        command = ["python", "-m", "kopf", "run", "--standalone", "-A", str(SOURCE / "handlers.py")]
        return ["--restartable", *objects, "--", "env", libraries, *command]
    bug = [] if name == "twin" else [f"--bug={name}"]
    return ["--copies=2", *objects, "--", operator(), "--leader-elect", *bug]


def chaos(directory: Path, *options: str) -> tuple[int, str]:
    """Return the exit code and the output of a run, which is stopped after HANG_S."""
    variables = ENVIRONMENT | without_controllers(directory / "assets")
    variables["PATH"] = os.pathsep.join([str(BIN), str(directory / "assets"), variables["PATH"]])
    with start(directory / "out", "--kubernetes", "--strict", *options, env=variables) as process:
        try:
            output, _ = process.communicate(timeout=HANG_S)
        except subprocess.TimeoutExpired:
            process.terminate()
            output, _ = process.communicate()
    return process.returncode, output


def run(name: str, seed: int) -> float | None:
    """Return the time of the whole command, or None after a surprise, whose files are kept."""
    directory, began = Path(tempfile.mkdtemp(prefix="chaos-")), time.monotonic()
    code, output = chaos(directory, "--compare", f"--seed={seed}", *words(name, directory))
    seconds = time.monotonic() - began
    findings = FINDING.findall(output)
    report = f"{name}, seed {seed}: exit code {code} after {seconds:.0f} s"
    if findings:
        report += f"\n  {findings[0][0]}"
    if name in CORRECT:
        expected = code == 0
    else:
        fits = any(kind in FINDINGS[name] for _, kind in findings)
        expected = code == 1 and fits
    if expected:
        shutil.rmtree(directory)
    else:
        (directory / "output.txt").write_text(output)
        report += f"\n  Unexpected. The output and the files are in {directory}."
    print(report, flush=True)
    return seconds if expected else None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", choices=("bugs", "correct"))
    parser.add_argument("names", nargs="*", help=f"{', '.join(FINDINGS)}; or {', '.join(CORRECT)}")
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--jobs", type=int, default=1)
    options = parser.parse_args()
    bugs = options.programs == "bugs"
    names = options.names or (tuple(FINDINGS) if bugs else CORRECT)
    known = FINDINGS if bugs else CORRECT
    if unknown := [name for name in names if name not in known]:
        parser.error(f"{unknown[0]} is unknown; choose from {', '.join(known)}")
    if bugs or "twin" in names:
        operator()
    if "kopf" in names:
        require(KOPF)
    require_program(CONTROLLER_MANAGER if CONTROLLER_MANAGER in names else KUBECTL)
    seeds = range(options.start, options.start + options.seeds)
    with ThreadPoolExecutor(options.jobs) as threads:
        # Seed by seed, so that an interrupted benchmark has tried every program.
        rounds = [{name: threads.submit(run, name, seed) for name in names} for seed in seeds]
    runs = {name: [each[name] for each in rounds] for name in names}
    for name, futures in runs.items():
        times = [seconds for future in futures if (seconds := future.result()) is not None]
        told = f"{name}: {'found' if bugs else 'passed'} in {len(times)} of {len(futures)}"
        if times:
            told += f", median {statistics.median(times):.0f} s, longest {max(times):.0f} s"
        print(told)


if __name__ == "__main__":
    main()
