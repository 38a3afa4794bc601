"""The commands of docs/upgrading.md take a member to this release and back, while a client writes.

systemd and pip are stand-ins: the harness starts the unit's program, and each installed release is
a script that runs its tree.
"""

import os
import shlex
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from kvstore.api.version import own_version
from kvstore.client import ClientError
from kvstore.cluster.processes.launch import wait_until
from kvstore.testing import Cluster
from tests.dashboard.monitor.shell import WAIT_S
from tests.dashboard.monitor.status import settled
from tests.docs.pages import blocks
from tests.upgrade.versions import PRESENT

PAGE = "docs/upgrading.md"
STAND_INS = 'sudo() { "$@"; }\nsystemctl() { echo "systemctl $1"; read -r; }\n'


def install(version, folder):
    """Like pip, write a program that names its interpreter by the path of the installation."""
    (folder / "bin").mkdir(parents=True)
    variables = [f"{name}={value}" for name, value in version.environment.items()]
    scripts = {
        "python": shlex.join(["env", *variables, version.python]),
        "kvstore": shlex.join([f"{folder}/bin/python", "-m", "kvstore"]),
    }
    for name, command in scripts.items():
        (folder / "bin" / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (folder / "bin" / name).chmod(0o755)


def paste(block, opt, cluster, number):
    """Run a block on a member's host, and return its exit code."""
    script = STAND_INS + block.text.replace("/opt", str(opt))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["bash", "-c", script], text=True, **pipes) as shell:
        for line in shell.stdout:
            if line.startswith("systemctl"):
                getattr(cluster, line.split()[1])(number)
                print(file=shell.stdin, flush=True)
    return shell.returncode


def test_the_page_upgrades_and_goes_back_and_status_shows_each_release(unpacked, tmp_path):
    installing, upgrading, _ = blocks(PAGE, "Rolling upgrade")
    [going_back] = blocks(PAGE, "Go back")
    new_name = os.path.basename(installing.text.splitlines()[0])
    opt = tmp_path / "opt"
    written, done = [], threading.Event()

    def write():
        with cluster.client() as client:
            for number in range(100_000):
                with suppress(ClientError):
                    client.put(f"k/{number}", "v")
                    written.append(f"k/{number}".encode())
                if done.wait(0.02):
                    return

    def releases():
        count = len(written)
        wait_until(lambda: len(written) > count, WAIT_S, "a write")
        members = settled(cluster.endpoints[0], [])["members"]
        assert {member["version"] for member in members} == {"3.6.14"}
        return [member["release"] for member in members]

    with Cluster(3, tmp_path / "cluster", links=False) as cluster, ThreadPoolExecutor() as pool:
        install(unpacked("0.12.0"), opt / "kvstore")
        cluster.members[0].program = (str(opt / "kvstore/bin/kvstore"), "server")
        for member in cluster.members[1:]:
            unpacked("0.12.0").give_to(member)
        cluster.start()
        writer = pool.submit(write)
        try:
            assert paste(upgrading, opt, cluster, 0), "the new release is not installed yet"
            assert cluster.members[0].running
            install(PRESENT, opt / new_name)
            old, new = "<0.13.0", own_version()
            for block, release in ((upgrading, new), (going_back, old), (upgrading, new)):
                assert paste(block, opt, cluster, 0) == 0
                assert releases() == [release, old, old]
        finally:
            done.set()
        writer.result()
        stored = cluster.client().get("k/", prefix=True).kvs
        assert set(written) <= {each.key for each in stored}
