"""The commands of docs/machines.md, and those of the files for containers, run on four hosts."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.cluster.proxies.nft import why_not
from tests.docs.pages import ROOT
from tests.docs.terminal import HANG_S

pytestmark = pytest.mark.long


@pytest.mark.parametrize("deployment", ["page", "compose", "statefulset"])
def test_the_deployment_serves(deployment, tmp_path):
    if why := why_not():
        pytest.skip(why)
    command = [sys.executable, "-m", "tests.docs.machines", deployment, tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=2 * HANG_S)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr


@pytest.mark.skipif(not shutil.which("docker-compose"), reason="docker-compose is not installed")
def test_docker_compose_accepts_the_file():
    command = ["docker-compose", "-f", ROOT / "docs/compose.yaml", "config", "--format=json"]
    services = json.loads(subprocess.check_output(command, timeout=HANG_S))["services"]
    assert {service["build"]["context"] for service in services.values()} == {str(ROOT.resolve())}
    assert {service["ports"][0]["host_ip"] for service in services.values()} == {"127.0.0.1"}
