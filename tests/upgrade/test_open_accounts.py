"""The manual's check finds an account that 0.8.0 has opened, and a new password closes it."""

import re
import shlex
import subprocess

import pytest

from kvstore.testing import Cluster
from tests.harness.etcdctl import run_etcdctl
from tests.upgrade.contents import start
from tests.upgrade.versions import PRESENT, ROOT


def is_open(endpoint):
    [command] = re.findall(r"^curl .*", (ROOT / "docs/upgrading.md").read_text(), re.MULTILINE)
    command = command.replace("127.0.0.1:2379", endpoint).replace("root", "app")
    output = subprocess.check_output(shlex.split(command), text=True, timeout=60)
    assert '"token"' in output or "authentication failed" in output
    return '"token"' in output


@pytest.mark.medium
def test_an_open_account_is_found_and_closed_also_on_members_of_the_old_release(tmp_path, unpacked):
    with Cluster(3, tmp_path, users={"app": "secret"}, links=False) as cluster:

        def change_password(password):
            words = [f"--user=root:{cluster.root_password}", "--command-timeout=60s"]
            words += ["--dial-timeout=60s", "user", "passwd", "app", "--interactive=false"]
            assert run_etcdctl(words, cluster.endpoints[:1], f"{password}\n", 120).returncode == 0

        start(cluster, unpacked("0.8.0"))
        change_password("")
        cluster.stop(0)
        PRESENT.give_to(cluster.members[0])
        cluster.start(0)
        assert all(map(is_open, cluster.endpoints))
        for password in ("new", ""):
            change_password(password)
            assert not any(map(is_open, cluster.endpoints))
        assert cluster.members[0].log_path.read_text().count("change had no password") == 1
