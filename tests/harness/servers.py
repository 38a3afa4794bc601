"""The servers that the test cluster must work with."""

import os
from collections.abc import Sequence

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from tests.harness.etcdctl import distro_binary


@pytest.fixture(scope="module", params=["kvstore", pytest.param("etcd", marks=pytest.mark.long)])
def program(request: pytest.FixtureRequest) -> Sequence[str]:
    etcd = os.environ.get("ETCD_BIN") or distro_binary("etcd")
    return PROGRAM if request.param == "kvstore" else (etcd,)
