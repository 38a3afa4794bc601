"""The Lock and Election services over grpcio, and the raw keys behind them.

There is one method for each RPC, and there are functions that read a queue's keys. Nothing retries
or renews, because a test must see each response unchanged.
"""

from typing import Any

import grpc

from kvstore.api.rpcs import find_rpc
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import election_pb2, rpc_pb2
from tests.harness.client import Client

WAIT_SECONDS = 60.0
"""Timeout for reaching the head of a queue."""


class Locks:
    """Both services on one channel. Methods return grpcio's future of the response."""

    def __init__(self, client: Client) -> None:
        self._rpcs = client.rpcs

    def _call(self, name: str, fields: dict[str, Any], timeout: float) -> Any:
        return self._rpcs[name].future(find_rpc(name).request(**fields), timeout=timeout)

    def lock(self, name: bytes, lease: int = 0, timeout: float = WAIT_SECONDS) -> Any:
        return self._call("v3lockpb.Lock/Lock", {"name": name, "lease": lease}, timeout)

    def unlock(self, key: bytes) -> Any:
        return self._call("v3lockpb.Lock/Unlock", {"key": key}, WAIT_SECONDS)

    def campaign(
        self, name: bytes, value: bytes, lease: int = 0, timeout: float = WAIT_SECONDS
    ) -> Any:
        fields = {"name": name, "value": value, "lease": lease}
        return self._call("v3electionpb.Election/Campaign", fields, timeout)

    def proclaim(self, value: bytes, leader: Any = None) -> Any:
        fields = {"leader": leader, "value": value}
        return self._call("v3electionpb.Election/Proclaim", fields, WAIT_SECONDS)

    def resign(self, leader: Any = None) -> Any:
        return self._call("v3electionpb.Election/Resign", {"leader": leader}, WAIT_SECONDS)

    def leader(self, name: bytes) -> Any:
        return self._call("v3electionpb.Election/Leader", {"name": name}, WAIT_SECONDS)

    def observe(self, name: bytes) -> Any:
        """An iterator of responses, with ``cancel()``."""
        request = election_pb2.LeaderRequest(name=name)
        return self._rpcs["v3electionpb.Election/Observe"](request, timeout=2 * WAIT_SECONDS)


def status_of(call: Any) -> tuple[grpc.StatusCode, str]:
    """Wait for a call that must fail; its code and text."""
    error = call.exception(WAIT_SECONDS)
    assert error is not None, f"it was answered: {call.result()}"
    return error.code(), error.details()


def line(client: Client, name: bytes) -> list[Any]:
    """Return the key-values of a queue, oldest first."""
    target, order = rpc_pb2.RangeRequest.CREATE, rpc_pb2.RangeRequest.ASCEND
    return list(client.prefix(name + b"/", sort_target=target, sort_order=order).kvs)


def wait_for_line(client: Client, name: bytes, length: int) -> list[Any]:
    """Wait until the queue has this many keys, and return them."""

    def arrived() -> list[Any] | None:
        found = line(client, name)
        return [found] if len(found) == length else None

    return list(wait_until(arrived, WAIT_SECONDS, f"{length} keys of {name!r}")[0])
