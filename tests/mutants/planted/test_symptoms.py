"""A client can see each drawn bug, and does not see it on the unbroken server."""

import importlib
from contextlib import ExitStack

import pytest

from tests.mutants.planted.registry import bugs
from tests.mutants.planted.server import UNBROKEN
from tests.mutants.planted.symptoms.stage import Stage


@pytest.mark.long
@pytest.mark.parametrize("is_planted", [True, False], ids=["planted", UNBROKEN])
@pytest.mark.parametrize("name", bugs())
def test_a_client_sees_the_symptom_only_where_the_bug_is_planted(name, is_planted, tmp_path):
    plant = bugs()[name].plant
    experiments = importlib.import_module(plant.__module__.replace(".bugs.", ".symptoms."))
    experiment = getattr(experiments, plant.__name__)
    with ExitStack() as cleanup:
        stage = Stage(name if is_planted else UNBROKEN, tmp_path, cleanup)
        assert experiment(stage) == is_planted
