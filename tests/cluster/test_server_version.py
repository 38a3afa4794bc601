"""A server is recognised by what it reports, not by its command's name."""

import shlex

import pytest

from kvstore.cluster.processes.launch import PROGRAM
from kvstore.cluster.processes.server_version import is_kvstore


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "body", "expected"),
    [
        ("etcd", f'exec {shlex.join(PROGRAM)} "$@"', True),
        ("kvstore", "echo etcd Version: 3.5.30", False),
        ("kvstore", "echo etcd Version: 3.6.14; echo kvstore Version: 0.11.0", False),
    ],
    ids=["wrapped", "etcd", "earlier release"],
)
def test_a_script_counts_as_the_server_that_it_starts(tmp_path, name, body, expected):
    script = tmp_path / name
    script.write_text(f"#!/bin/sh\n{body}\n")
    script.chmod(0o755)
    assert is_kvstore((str(script),)) == expected
