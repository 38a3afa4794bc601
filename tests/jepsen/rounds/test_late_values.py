"""With ``--kubernetes --load``, both references of ``--compare`` wait for a late write."""

import sys

import pytest

from tests.harness.chaos import ENVIRONMENT, chaos
from tests.kube.control_plane import missing, without_controllers
from tests.kube.sweeps import ROOT

WHY_NOT = missing()
pytestmark = [pytest.mark.long, pytest.mark.skipif(bool(WHY_NOT), reason=str(WHY_NOT))]
PROGRAM = """
import time
from tests.kube.controllers import MAPS, ROUNDS, api

total = {"metadata": {"name": "total"}, "data": {"sum": "0"}}
api.request("POST", MAPS, total)
time.sleep(5)
for _ in range(ROUNDS):
    api.request("PUT", f"{MAPS}/total", total | {"data": {"sum": "1"}})
    time.sleep(0.2)
"""


def test_a_value_that_is_written_after_a_pause_is_not_taken_for_random(tmp_path):
    variables = ENVIRONMENT | without_controllers(tmp_path / "assets") | {"PYTHONPATH": str(ROOT)}
    options = ("--kubernetes", "--compare", "--size=1", "--seed=1", "--timeout=120")
    options += ("--service", "--load=true", "--faults=delay", "--seconds=12")
    program = (sys.executable, "-c", PROGRAM)
    code, output = chaos(tmp_path / "out", *options, "--", *program, env=variables)
    assert (code, "Compared " in output, ".data.sum" in output) == (0, True, False), output
