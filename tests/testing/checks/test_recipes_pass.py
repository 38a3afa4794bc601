"""No drawn faults make the checks blame a service that uses the client's recipes as intended."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from kvstore.client import Client
from kvstore.testing import simulate
from tests.detection.services import recipes


def serve(name):
    with Client(timeout_s=2) as etcd:
        recipes.SERVICES[name](etcd)


def in_background(step, pause_s=0.5):
    """The simulation has executors, but no threads."""
    ThreadPoolExecutor(1).submit(recipes.forever, step, pause_s)


@pytest.mark.long
@pytest.mark.parametrize("name", recipes.SERVICES)
@simulate(seeds=3, strict=True)
async def test_a_recipe_passes_a_strict_test(sim, name, monkeypatch):
    monkeypatch.setattr(recipes, "in_background", in_background)
    for copy in ("a", "b"):
        sim.spawn(copy, serve, name)
    await sim.chaos(seconds=20)
