"""The control plane dials only this machine. All dials happen in a network namespace."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kube.control_plane import missing
from tests.kube.dials import FOREIGN

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

UNSHARE = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
HANG_S = 600


@pytest.fixture(scope="module")
def seen(tmp_path_factory):
    probe = [*UNSHARE, "ip", "link", "add", "type", "veth"]
    if not shutil.which("unshare") or subprocess.run(probe, check=False).returncode:
        pytest.skip("this machine cannot make a network namespace with a veth")
    variables = {k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")}
    printed = subprocess.check_output(
        [*UNSHARE, sys.executable, "-m", "tests.kube.dials", tmp_path_factory.mktemp("dials")],
        cwd=Path(__file__).parents[2],
        env=variables | {"GOGC": "400"},
        timeout=HANG_S,
    )
    return json.loads(printed)


def test_no_packet_leaves_unless_a_flag_replaces_the_guard(seen):
    assert seen["guarded"] == []
    assert FOREIGN in seen["unguarded"]


@pytest.mark.parametrize(
    "way",
    [
        "service",
        "address",
        "name",
        "conversion",
        "api-service",
        "logs",
        "exec",
        "pod-proxy",
        "node-proxy",
    ],
)
def test_a_refused_request_names_the_cause_and_the_remedy(seen, way):
    assert "dial only this machine" in seen["errors"][way]
    assert "clientConfig.url at 127.0.0.1" in seen["errors"][way]


def test_a_webhook_on_this_machine_is_called(seen):
    assert "the webhook has answered" in seen["errors"]["loopback"]
    assert "the webhook has answered" in seen["errors"]["localhost"]
    assert "x509: certificate is valid for" in seen["errors"]["own"]  # which lacks that address
