"""Two clusters with the same history: kvstore's etcdctl uses one, and etcd's uses the other."""

import contextlib
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from kvstore.pb import rpc_pb2
from kvstore.testing import Cluster
from tests.cli.drawn.lines import KEYS, LEASES, Line
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment
from tests.client.peers import eventually
from tests.harness.etcd_programs import etcd_binary

PATIENT = ("--command-timeout=100s", "--dial-timeout=100s")


def link(folder, name):
    """Make a link to the program ``kvstore``, and return its path."""
    (folder / name).symlink_to(Path(sys.executable).with_name("kvstore"))
    return folder / name


class Twins(contextlib.ExitStack):
    """With `secure`, the clusters have TLS and users, and every line logs in as root."""

    def __init__(self, folder, *, size=1, secure=False):
        super().__init__()
        self.folder = folder
        self.secure = secure
        self.programs = (link(folder, "etcdctl"), etcd_binary("etcdctl"))
        options = {"tls": True, "users": {"root": "root"}} if secure else {}
        flags = ["--bcrypt-cost=4"]
        self.clusters = [
            self.enter_context(Cluster(size, folder / name, links=False, flags=flags, **options))
            for name in ("ours", "real")
        ]

    def __enter__(self):
        with contextlib.ExitStack() as undo:
            undo.push(self)
            self.start()
            for cluster in self.clusters:
                _fill(cluster)
            saved = self.run_one(0, Line(f"snapshot save {self.folder}/old.db"), PATIENT)
            assert saved.returncode == 0, saved.stderr
            undo.pop_all()
        return self

    def start(self):
        for cluster in self.clusters:
            cluster.start(wait=False)
        for cluster in self.clusters:
            cluster.wait_ready()

    def stop(self):
        for cluster in self.clusters:
            for number in cluster.numbers:
                cluster.stop(number)

    def lose_quorum(self):
        """Stop all members but the first, which is the one that the lines use."""
        for cluster in self.clusters:
            for number in cluster.numbers[1:]:
                cluster.stop(number)
        eventually(lambda: all(map(_knows_no_leader, self.clusters)))

    def run(self, lines, flags, meanwhile=lambda: None):
        """Run all lines at once, and call `meanwhile`. Return our result and etcdctl's for each."""
        with ThreadPoolExecutor(2 * len(lines)) as threads:
            pairs = [
                [threads.submit(self.run_one, side, line, flags) for side in (0, 1)]
                for line in lines
            ]
            meanwhile()
            return [(ours.result(), real.result()) for ours, real in pairs]

    def run_one(self, side, line, flags):
        cluster = self.clusters[side]
        login = [f"--cacert={cluster.tls.cacert}", "--user=root:root"] if self.secure else []
        endpoint = f"--endpoints={cluster.client_urls[0]}"
        with tempfile.TemporaryDirectory(dir=self.folder) as own_folder:
            return subprocess.run(
                [self.programs[side], endpoint, *login, *flags, *line.words],
                input=line.stdin,
                capture_output=True,
                encoding="utf-8",
                env=clean_environment(),
                cwd=own_folder,
                timeout=HANGS_S,
                start_new_session=True,  # so that nothing asks this terminal for a password
            )

    def start_late(self):
        """Start the members only after plain ``kvstore`` has given up at its dial timeout."""
        endpoint = f"--endpoints={self.clusters[0].client_urls[0]}"
        limits = ("--dial-timeout=1s", "--command-timeout=1h")
        command = [*KVSTORE, "get", "a", endpoint, *limits]
        done = subprocess.run(
            command, capture_output=True, env=clean_environment(), timeout=HANGS_S
        )
        self.start()
        assert done.returncode == 1


def _knows_no_leader(cluster):
    return not cluster.status(0, HANGS_S).leader


def _fill(cluster):
    with cluster.client(timeout_s=HANGS_S) as client:
        for key in ("watched", *KEYS):
            client.put(key, "1")
        for lease in LEASES:
            client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=86400))
        client.add_user("app", "secret")
        client.add_role("app")
        client.grant_role("app", "app")
