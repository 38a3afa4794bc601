"""The check two-leaders reads the requests of real processes."""

import json
import re
import sys
from pathlib import Path

import pytest

from tests.harness.chaos import ENVIRONMENT, chaos
from tests.kube.control_plane import missing, without_controllers

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

OBJECTS = [
    {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "work"}},
    {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "leader"}},
]


def test_a_leader_that_works_on_after_a_freeze_is_found_without_an_assertion(tmp_path):
    objects = tmp_path / "objects.json"
    objects.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": OBJECTS}))
    variables = ENVIRONMENT | without_controllers(tmp_path / "assets")
    variables["PYTHONPATH"] = str(Path(__file__).parents[2])
    options = ("--kubernetes", "--size=1", "--seed=1", "--strict", "--copies=2")
    options += ("--steps=pause-holder@1", f"--apply={objects}")
    program = (sys.executable, "-m", "tests.kube.former_leader", "bug")
    code, output = chaos(tmp_path / "out", *options, "--", *program, env=variables)
    assert code == 1, output
    assert re.search(
        r'error two-leaders: The Lease "leader" passed from (copy \d) to (?!\1)copy \d at .* after'
        r' pause-holder \1 at .* later \1 still sent patch ".*/configmaps/work"',
        output,
    )
    assert "--patience" not in output
