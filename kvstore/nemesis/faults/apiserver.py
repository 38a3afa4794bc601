"""A fault on Kubernetes' control plane."""

from kvstore.cluster.kubernetes.control_plane import ControlPlane
from kvstore.cluster.kubernetes.programs import APISERVER
from kvstore.cluster.recording.run import Reach
from kvstore.nemesis.faults.base import Done, Fault


class RestartApiserver(Fault):
    """Kill kube-apiserver, and start it again at the end of the fault."""

    name = "restart-apiserver"
    _reach = Reach.CONNECTIONS
    plane: ControlPlane
    """`kvstore.testing.chaos` sets this before `begin`."""

    def begin(self) -> Done:
        self.plane.kill_apiserver()
        return Done([APISERVER], effect=1)

    def end(self, done: Done) -> None:
        self.plane.start()
