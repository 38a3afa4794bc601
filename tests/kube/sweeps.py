"""Runs a sweep of `sweep_controller.py`, and reads its table."""

import re
import sys
from pathlib import Path

from tests.harness.chaos import ENVIRONMENT, chaos
from tests.kube.control_plane import without_controllers

ROOT = Path(__file__).parents[2]
WIDGETS = ROOT / "tests" / "detection" / "operators" / "widgets.yaml"
SAMPLE = "{apiVersion: example.test/v1, kind: Widget, metadata: {name: %s}, spec: {size: %s}}"


def run(tmp_path, habits, *options):
    for file, values in {"w": ("w", "small"), "v": ("v", "small"), "big": ("w", "big")}.items():
        (tmp_path / f"{file}.yaml").write_text(SAMPLE % values)
    variables = ENVIRONMENT | without_controllers(tmp_path / "assets") | {"PYTHONPATH": str(ROOT)}
    options += ("--kubernetes", "--compare", "--size=1", "--seed=1", "--patience=5")
    options = ("--timeout=120", *options, f"--apply={WIDGETS}", "--apply=w.yaml")
    program = (sys.executable, "-m", "tests.kube.sweep_controller", *habits.split())
    return chaos(tmp_path / "out", *options, "--", *program, env=variables, cwd=tmp_path)


def cells(output, result):
    """Return the stage, the write and the fault of each cell with a result."""
    [table] = re.findall(r"\n\n {9,}(.*?)\n\n", output, re.DOTALL)
    faults, *rows = (re.split(r" {2,}", line.strip()) for line in table.splitlines())
    found = set()
    for first, *results in rows:
        if not results:
            stage = first.partition(" is ")[2]
        pairs = zip(faults, results, strict=bool(results))
        found |= {(stage, first, fault) for fault, each in pairs if each == result}
    return found
