"""A server gets the names that its release has for its flags."""

import pytest

from tests.harness.cluster import graduated_flag
from tests.mutants.programs import write_wrapper


@pytest.mark.medium
@pytest.mark.parametrize(
    ("program", "version", "flag"),
    [
        ("etcd", "3.5.30", "--experimental-limit=7"),
        ("etcd", "3.6.0", "--limit=7"),
        ("etcd", "3.7.1", "--limit=7"),
        ("kvstore", "3.5.30", "--limit=7"),
    ],
)
def test_only_etcd_before_3_6_gets_experimental_flags(
    program, version, flag, tmp_path, monkeypatch
):
    etcd = write_wrapper(tmp_path / "etcd", ["echo", f"etcd Version: {version}"])
    monkeypatch.setenv("E2E_PROGRAM", program)
    monkeypatch.setenv("ETCD_BIN", str(etcd))
    assert graduated_flag("limit", 7) == flag
