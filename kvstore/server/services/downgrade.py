"""Maintenance.Downgrade: validates a target as etcd does, but cannot downgrade (MNT-31)."""

import re
from typing import Final

from kvstore.api.errors import (
    CLUSTER_VERSION_UNAVAILABLE,
    INVALID_DOWNGRADE_TARGET_VERSION,
    UNKNOWN_METHOD,
    WRONG_DOWNGRADE_VERSION_FORMAT,
    Code,
    EtcdError,
    Status,
)
from kvstore.pb.rpc_pb2 import DowngradeRequest, DowngradeResponse
from kvstore.server.client_port.calls import Call
from kvstore.server.services.core import Core

_VERSION: Final = re.compile(
    r"(\d+)\.(\d+)(?:\.\d+(?:-[0-9A-Za-z.-]+)?(?:\+[0-9A-Za-z.-]+)?)?", re.ASCII
)

NOT_IMPLEMENTED: Final = Status(
    Code.UNIMPLEMENTED, "etcdserver: a downgrade is not implemented in this server"
)


def minor_version(text: str) -> tuple[int, int]:
    """Return (major, minor) of ``x.y`` or ``x.y.z``, ignoring z and any suffix.

    Raises EtcdError: WRONG_DOWNGRADE_VERSION_FORMAT.
    """
    match = _VERSION.fullmatch(text)
    if match is None:
        raise EtcdError(WRONG_DOWNGRADE_VERSION_FORMAT)
    return int(match[1]), int(match[2])


def check_target(target: tuple[int, int], cluster_version: str) -> None:
    """Accept exactly one minor version below the cluster's.

    Raises EtcdError: INVALID_DOWNGRADE_TARGET_VERSION.
    """
    major, minor = minor_version(cluster_version)
    if target != (major, minor - 1):
        raise EtcdError(INVALID_DOWNGRADE_TARGET_VERSION)


class DowngradeService:
    """VALIDATE answers as etcd does; ENABLE fails even if valid; CANCEL has nothing to cancel."""

    def __init__(self, core: Core) -> None:
        self._core = core

    async def downgrade(self, call: Call, request: DowngradeRequest) -> bytes:
        """Answer with the cluster version as ``x.y`` (MNT-31).

        Raises:
            EtcdError: UNKNOWN_METHOD for an unknown action, NOT_IMPLEMENTED for ENABLE,
                CLUSTER_VERSION_UNAVAILABLE before the cluster has a version, or the target's own
                error.
        """
        if request.action == DowngradeRequest.CANCEL:
            return self._response()
        if request.action not in (DowngradeRequest.VALIDATE, DowngradeRequest.ENABLE):
            raise EtcdError(UNKNOWN_METHOD)
        target = minor_version(request.version)
        self._cluster_version()
        await self._core.confirm(call, request)
        check_target(target, self._cluster_version())
        if request.action == DowngradeRequest.ENABLE:
            raise EtcdError(NOT_IMPLEMENTED)
        return self._response()

    def _cluster_version(self) -> str:
        version = self._core.cluster.version
        if not version:
            raise EtcdError(CLUSTER_VERSION_UNAVAILABLE)
        return version

    def _response(self) -> bytes:
        major, minor = minor_version(self._cluster_version())
        response = DowngradeResponse(version=f"{major}.{minor}")
        return self._core.header(self._core.store.revision) + response.SerializeToString()
