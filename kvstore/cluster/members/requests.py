"""Requests to a member, as root, whose caller does not wait for each response in turn."""

from collections.abc import Callable, Iterable
from functools import partial

import grpc
from google.protobuf.message import Message

from kvstore.client import Rpcs
from kvstore.client.timeouts import CallTimeout
from kvstore.cluster.members.view import ClusterView


def starter(
    cluster: ClusterView, number: int, rpc: str, timeout_s: float
) -> Callable[[Message], grpc.Future]:
    """Return a function that begins a call. Its token is soon outdated."""
    call = Rpcs(cluster.channel(number))[rpc]
    return partial(
        call.future, timeout=CallTimeout(timeout_s), metadata=cluster.admin.metadata(number)
    )


def flood(
    cluster: ClusterView, number: int, rpc: str, requests: Iterable[Message], timeout_s: float
) -> None:
    """Send all requests at once, and wait until each has succeeded or failed."""
    start = starter(cluster, number, rpc, timeout_s)
    for call in [start(request) for request in requests]:
        call.exception()
