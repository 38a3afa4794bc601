"""``--budget`` limits the processor time of a simulation."""

import pytest

from jepsen.simulator.cli import main

RUN = ["--jobs=1", "--members=3", "--clients=1", "--chaos=2", "--plain", "--no-files"]


@pytest.mark.medium
@pytest.mark.parametrize(("budget", "ran"), [("0.001", 1), ("1000", 2)])
def test_no_seed_begins_once_the_budget_is_spent(budget, ran, capsys):
    assert main([*RUN, "--seeds=2", f"--budget={budget}"]) == 0
    assert f"\n{ran} seeds in " in capsys.readouterr().out
