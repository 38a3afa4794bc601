"""The servers that the test cluster must work with."""

from collections.abc import Sequence

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from tests.harness.etcd_programs import etcd_binary


@pytest.fixture(scope="module", params=["kvstore", pytest.param("etcd", marks=pytest.mark.long)])
def program(request: pytest.FixtureRequest) -> Sequence[str]:
    etcd = etcd_binary("etcd")
    return PROGRAM if request.param == "kvstore" else (etcd,)
