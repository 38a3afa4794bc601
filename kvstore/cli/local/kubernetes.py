"""The control plane of ``kvstore local --kubernetes``."""

import os
import shlex
import shutil

from kvstore.cli.local.cluster import LocalCluster
from kvstore.cluster.kubernetes.control_plane import DIRECT_VARIABLE, NODES, ControlPlane
from kvstore.cluster.kubernetes.programs import KUBECTL, find
from kvstore.text.words import count


class LocalControlPlane(ControlPlane):
    """A control plane that reports the starts and exits of its programs."""

    def __init__(self, cluster: LocalCluster, nodes: int) -> None:
        super().__init__(cluster, nodes=nodes)
        self._cluster = cluster
        self._expected: list[str] = []

    @property
    def variables(self) -> dict[str, str]:
        """The variables for a user's command, which are the same as under ``kvstore chaos``."""
        return self.environment | {DIRECT_VARIABLE: str(self.direct_kubeconfig)}

    def start_and_greet(self) -> str:
        """Start Kubernetes; return usage hints. Raises ControlPlaneError, InterruptedError."""
        self._start(lambda: self._cluster.stopping)
        if self._cluster.stopping:
            raise InterruptedError
        self._expected = list(self.components)
        exports = " ".join(f"{name}={shlex.quote(path)}" for name, path in self.environment.items())
        kubectl = find(KUBECTL)
        nodes = "There are no nodes, so pods stay pending. --nodes adds simulated ones."
        if self._nodes:
            nodes = (
                f"Pods become ready on {count(self._nodes, 'simulated node')}; no container runs."
            )
        programs = ", ".join(name for name in self.components if name != NODES)
        lines = [f"Kubernetes runs at {self.url}, with {programs}.", nodes, *self.lacking]
        if kubectl is None:
            lines += ["kubectl is not installed; conda-forge has it in kubernetes-client."]
        word = KUBECTL if kubectl is None or shutil.which(KUBECTL) else shlex.quote(kubectl)
        lines += ["", f"  export {exports}", f"  {word} create deployment web --image=nginx"]
        return "\n".join(lines) + "\n\n"

    def ended(self) -> list[str]:
        """Return the names of the programs that do not run."""
        return [name for name, component in self.components.items() if not component.running]

    def report_ends(self) -> str:
        """Return a line for each program that has ended since the last call."""
        ended = [self.components[name] for name in self._expected]
        ended = [component for component in ended if not component.running]
        for component in ended:
            self._expected.remove(component.name)
        advice = f"Start it again: kill -USR1 {os.getpid()}"
        return "".join(f"{c.name} has ended; see {c.log_path}. {advice}\n" for c in ended)

    def restart_ended(self) -> str:
        """Start the programs that have ended, without waiting; return a line for each."""
        ended = [component for component in self.components.values() if not component.running]
        for component in ended:
            component.start()
        self._expected = list(self.components)
        return "".join(f"{component.name} runs again\n" for component in ended)
