"""A fault on Kubernetes' control plane."""

from __future__ import annotations

from jepsen.chaos.faults.base import Done, Fault
from kvstore.testing.kube.control_plane import ControlPlane
from kvstore.testing.kube.programs import APISERVER, ControlPlaneError
from kvstore.testing.recording.run import Reach


class RestartApiserver(Fault):
    """Kill kube-apiserver and start it again. It needs --kubernetes."""

    name = "restart-apiserver"
    length = 0.0
    _reach = Reach.PROCESSES
    plane: ControlPlane
    """The trial sets it."""

    def begin(self) -> Done:
        self.plane.kill_apiserver()
        return Done([APISERVER], effect=1)

    def end(self, done: Done) -> None:
        try:
            self.plane.start()
        except ControlPlaneError as error:
            raise RuntimeError(str(error)) from None
