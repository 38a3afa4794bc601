"""A simulated client for ``--join``, which also checks the membership changes it requests."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from jepsen.simulator.operator_errors.host import Host, Start
from jepsen.simulator.operator_errors.network import UNREACHABLE, call
from kvstore.api.errors import UNHEALTHY, Code, EtcdError
from kvstore.client import ClientError, OutcomeUnknown, Unreachable
from kvstore.pb import rpc_pb2
from kvstore.testing.simulation.machines.loop import Violation

CONTACT_S: Final = 2.0
"""How long after its last start or fault a member is assumed to be connected to its peers."""
DIAL_S: Final = 1.0


class JoinClient:
    """The subset of `kvstore.client.Client` that `self_join` uses."""

    def __init__(self, start: Start, endpoints: Sequence[str]) -> None:
        self._start = start
        self._host = start.host
        self._endpoints = list(endpoints)

    def __enter__(self) -> JoinClient:
        return self

    def __exit__(self, *_: object) -> None:
        """There is nothing to close."""

    def status(self) -> Any:
        return self.call("Maintenance/Status", rpc_pb2.StatusRequest())

    def add_member(self, urls: Sequence[str], *, learner: bool) -> Any:
        request = rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=learner)
        return self.call("Cluster/MemberAdd", request)

    def remove_member(self, member_id: int) -> Any:
        return self.call("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=member_id))

    def call(self, method: str, request: Any) -> Any:
        response = getattr(rpc_pb2, f"{method.partition('/')[2]}Response")
        return response.FromString(self._start.wait(lambda: self._call(method, request)))

    async def _call(self, method: str, request: Any) -> bytes:
        """Call the first serving endpoint. A failed endpoint moves to the end of the list."""
        host = self._host
        endpoints = self._endpoints
        for _ in range(len(endpoints)):
            target = host.hosts.at(endpoints[0])
            if target is not None and target.serves and host.hosts.are_linked(host, target):
                break
            endpoints.append(endpoints.pop(0))
        else:
            await asyncio.sleep(DIAL_S)
            raise Unreachable("no endpoint answers")
        if isinstance(request, rpc_pb2.MemberAddRequest | rpc_pb2.MemberRemoveRequest):
            _check_change(host, target, getattr(request, "ID", 0))
        try:
            return await call(host.name, target, method, request)
        except (EtcdError, TimeoutError) as error:
            endpoints.append(endpoints.pop(0))
            raise _client_error(error) from None


def _client_error(error: EtcdError | TimeoutError) -> ClientError:
    if not isinstance(error, EtcdError):
        return OutcomeUnknown("no answer")
    if error.status == UNREACHABLE:
        return Unreachable(error.message)
    unknown = error.status.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.UNKNOWN)
    return (OutcomeUnknown if unknown and error.status != UNHEALTHY else ClientError)(error.message)


def _check_change(host: Host, target: Host, removed: int) -> None:
    """Raise Violation if a join must not ask for this change of the member list."""
    if host.cluster != target.cluster:
        raise Violation(f"{host.name} changes a cluster that its --initial-cluster contradicts")
    if host.has_small_quota:
        raise Violation(f"{host.name} changes a cluster whose data does not fit its quota")
    for old in host.hosts.all:
        if (
            old.serves
            and old.parts.member.raft.id == removed
            and old.directory.cluster is target.directory.cluster
            and host.loop.now > max(old.disturbed_until, target.disturbed_until) + CONTACT_S
        ):
            raise Violation(f"{host.name} removes {old.name}, which is in contact with its cluster")
