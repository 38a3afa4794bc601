"""``kvstore monitor`` under a real kube-apiserver."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from kvstore.cluster.kubernetes.programs import KUBECTL, require
from tests.cli.local.project import Project
from tests.kube.control_plane import missing

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)


def test_the_groups_are_resources_and_a_secret_stays_hidden(tmp_path):
    with closing(Project(tmp_path)) as project:
        project.environment["PATH"] += f":{Path(require(KUBECTL)).parent}"
        (tmp_path / "work.sh").write_text("""
            mkfifo started
            kvstore monitor --values -w json -n 1000 >calls 2>started &
            exec 3<started
            read <&3
            for name in a b c; do kubectl create configmap $name; done
            kubectl create secret generic login --from-literal=password=hunter2
            kill $!
            wait $!
            cat calls >&2
        """)
        local = "kvstore local --kubernetes --size=1 --base-port=0 --ephemeral"
        done = project.shell(f"{local} -- bash -e {tmp_path / 'work.sh'}")
    assert done.returncode == 0, done.stderr
    totals = json.loads(next(e for e in done.stderr.splitlines() if '"type": "totals"' in e))
    rows = {(row["method"], row["keys"]): row for row in totals["rows"]}
    assert rows["Txn", "/registry/configmaps/*"]["calls"] >= 3
    assert "kube-apiserver" in rows["Txn", "/registry/secrets/*"]["client"]
    assert any("kube-apiserver" in each["client"] for each in totals["watches"])
    assert "hunter2" not in done.stderr
