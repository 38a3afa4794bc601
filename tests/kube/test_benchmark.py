"""The benchmark of the real apiserver still runs."""

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from tests.bench import apiserver
from tests.kube.control_plane import missing

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

pytestmark = pytest.mark.long


def test_every_load_passes_its_own_check_and_gets_a_time():
    costs = apiserver.measure(PROGRAM, 1, apiserver.PAGE + 1)
    assert list(costs) == list(apiserver.LOADS)
    without_cpu_time = [title for title, cost in costs.items() if not cost.cpu_ms_per_write]
    assert without_cpu_time == [f"one client lists objects, in pages of {apiserver.PAGE}"]
