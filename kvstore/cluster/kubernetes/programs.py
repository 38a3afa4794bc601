"""Finds Kubernetes' programs. Nothing is downloaded."""

import os
import shutil
from typing import Final

from kvstore.cluster.recording import run

APISERVER: Final = run.APISERVER
CONTROLLER_MANAGER: Final = "kube-controller-manager"
SCHEDULER: Final = "kube-scheduler"
KUBECTL: Final = "kubectl"
ASSETS: Final = "KUBEBUILDER_ASSETS"

_HOW_TO_INSTALL: Final = f"""Install it in one of these ways:
  conda install -c conda-forge kubernetes-server kubernetes-client
  export {ASSETS}=$(setup-envtest use -p path)
  from the server binaries at https://kubernetes.io/releases/download/"""


class ControlPlaneError(AssertionError):
    """A program of Kubernetes is missing, has ended or has failed. The text says which."""


def find(name: str) -> str | None:
    """Return the path of a program in ``KUBEBUILDER_ASSETS``, or else on ``PATH``."""
    assets = os.environ.get(ASSETS)
    found = (assets and shutil.which(name, path=assets)) or shutil.which(name)
    return os.path.abspath(found) if found else None


def require(name: str) -> str:
    """Like `find`, but raise ControlPlaneError with advice."""
    if (path := find(name)) is None:
        assets = f"{ASSETS} ({os.environ.get(ASSETS) or 'not set'})"
        raise ControlPlaneError(f"there is no {name} on PATH or in {assets}. {_HOW_TO_INSTALL}")
    return path
