"""Options that take a time read a bare number and a unit alike."""

import importlib
import re

import pytest

UNITS_S = {"days": 86_400}


@pytest.mark.parametrize("module", ["cli.arguments", "simulator.cli"])
def test_a_duration_may_have_a_unit(module):
    durations = [
        action
        for action in importlib.import_module(f"jepsen.{module}").parser()._actions
        if action.type
        and re.search("seconds|days", f"{action.dest} {action.metavar} {action.help}", re.I)
    ]
    assert durations
    for action in durations:
        assert action.type("30") == 30, action.dest
        expected = 300 / UNITS_S.get(action.dest, 1)
        assert action.type("5m") == action.type("300s") == expected, action.dest
