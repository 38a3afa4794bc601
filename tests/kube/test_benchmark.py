"""The benchmark of the real apiserver still runs."""

import pytest

from kvstore.testing.launch.processes import PROGRAM
from tests.bench import apiserver
from tests.kube.control_plane import missing

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

pytestmark = pytest.mark.long


def test_every_load_passes_its_own_check_and_gets_a_time():
    assert list(apiserver.measure(PROGRAM, 1, apiserver.PAGE + 1)) == list(apiserver.LOADS)
