"""CI fails on a skip, so it never falls back to the copy of etcd from PyPI unnoticed."""

import pytest

from kvstore.cluster.processes.server_version import ask
from tests.harness.etcd_programs import DEBIAN, etcd_binary


@pytest.mark.skipif(not DEBIAN.exists(), reason="Debian's etcd 3.5 is missing: run `make tools`")
@pytest.mark.parametrize("name", ["etcd", "etcdctl", "etcdutl"])
def test_debians_build_is_chosen_unless_a_variable_names_another(name, monkeypatch):
    monkeypatch.setenv(f"{name.upper()}_BIN", "another")
    assert etcd_binary(name) == "another"
    monkeypatch.delenv(f"{name.upper()}_BIN")
    assert etcd_binary(name) == str(DEBIAN / name)
    assert "ersion: 3.5." in ask([etcd_binary(name)], "--version" if name == "etcd" else "version")
