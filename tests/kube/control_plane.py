"""The control plane of `kvstore.testing`, with what only these tests need."""

import os
import re
import shutil
import subprocess
from contextlib import contextmanager

from kvstore import testing
from kvstore.cluster.kubernetes.control_plane import store_flags
from kvstore.cluster.kubernetes.programs import APISERVER, ASSETS, KUBECTL, find, require

OLDEST_APISERVER = (1, 30)
STOP_SECONDS = 90.0
if named := os.environ.get("KUBE_APISERVER"):  # as in `make test-kube KUBE_APISERVER=...`
    os.environ.setdefault(ASSETS, os.path.dirname(os.path.abspath(named)))


def missing():
    """Why the tests with the real apiserver cannot run here; None when they can."""
    for name in (APISERVER, KUBECTL):
        if find(name) is None:
            return f"there is no {name} on PATH or in {ASSETS}"
    return "kube-apiserver is older than 1.30" if version() < OLDEST_APISERVER else None


def version():
    """Major and minor of kube-apiserver."""
    printed = subprocess.check_output([require(APISERVER), "--version"], text=True)
    return tuple(map(int, re.findall(r"v(\d+)\.(\d+)", printed)[0]))


def without_controllers(directory):
    """Return variables under which only kube-apiserver and kubectl are found."""
    directory.mkdir()
    programs = [require(name) for name in (APISERVER, KUBECTL)]
    for program in programs:
        (directory / os.path.basename(program)).symlink_to(program)
    path = [part for part in os.get_exec_path() if not shutil.which(APISERVER, path=part)]
    return {ASSETS: str(directory), "PATH": os.pathsep.join(path), "GOGC": "400"}


class ControlPlane(testing.ControlPlane):
    """It reaches the cluster with the flags `store`, or else as the owner of `tls`."""

    def __init__(self, cluster, tls=None, *, store=None, flags=(), controllers=False):
        os.environ.setdefault("GOGC", "400")  # spend memory to save CPU time
        super().__init__(
            cluster,
            # That is also how long it waits for open connections when it stops.
            flags=["--request-timeout=20s", *flags],
            controllers=controllers,
            _store=store or store_flags(cluster.endpoints, tls),
        )

    @property
    def running(self):
        """The names of the programs that run."""
        return {name for name, component in self.components.items() if component.running}

    def stop_apiserver(self):
        """Let it end in good order."""
        process = self.components[APISERVER].process
        process.terminate()
        process.wait(STOP_SECONDS)

    @contextmanager
    def kubectl_lines(self, *arguments):
        """Run kubectl while the context is open; yield a function that returns its lines so far."""
        output = self.kubeconfig.with_name("kubectl.out")
        with output.open("wb") as file:
            command = [require(KUBECTL), *arguments]
            process = subprocess.Popen(command, env=os.environ | self.environment, stdout=file)
        try:
            yield lambda: output.read_text().splitlines()
        finally:
            process.kill()
            process.wait(STOP_SECONDS)

    def __exit__(self, kind, *error):
        if kind is not None:
            print(self.report())
        self.close()
