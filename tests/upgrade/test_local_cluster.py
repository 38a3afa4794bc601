"""The directory that each release's ``kvstore local`` has left starts, and can be repaired."""

import contextlib
import os
import shutil
import signal
import subprocess

import pytest

from tests.cli.repair.machine import WAIT_S, Machine


@pytest.mark.long
def test_the_local_cluster_of_a_release_starts_and_is_rebuilt_with_its_writes(release, tmp_path):
    with contextlib.closing(Machine(tmp_path)) as machine:
        command = [release.python, "-m", "kvstore", "local", "--data-dir=d"]
        command.append(f"--base-port={machine.own['infra1']}")
        old = subprocess.Popen(command, cwd=tmp_path, env=os.environ | release.environment)
        try:
            for name in machine.own:
                machine.write(name)
            written = machine.stored_keys()
        finally:
            old.send_signal(signal.SIGINT)
            old.wait(WAIT_S)
        subprocess.run(["cp", "-a", "d", "copy"], cwd=tmp_path, check=True)

        machine.start()
        assert machine.stored_keys() == written
        machine.local.end()

        shutil.rmtree(machine.data)
        (tmp_path / "copy").rename(machine.data)
        machine.remove("infra1", "infra2")
        assert "Restored all members from infra3" in machine.repair()
        assert machine.stored_keys() == written
