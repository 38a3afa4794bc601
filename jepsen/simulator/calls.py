"""Calls a simulated member through its router or over HTTP/2, as the run is configured."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from kvstore.api.errors import Status
from kvstore.testing.simulation.machines.http2 import ClientCall
from kvstore.testing.simulation.machines.loop import Loop
from kvstore.testing.simulation.machines.rpc import Exchange

if TYPE_CHECKING:
    from kvstore.testing.simulation.machines.node import Node

Done = Callable[[Status, bytes], None]
"""Callback with a call's status, and with the response if a unary call succeeded."""


def call_to(node: Node) -> type[Exchange] | type[ClientCall]:
    return ClientCall if node.around.http2 else Exchange


def unary(
    loop: Loop,
    node: Node,
    path: str,
    client: str,
    request: bytes,
    done: Done,
    *,
    metadata: Mapping[str, str] | None = None,
    timeout_s: float = 0.0,
) -> Exchange | ClientCall:
    responses: list[bytes] = []
    credentials = node.observer.credentials(client)

    def ended(status: Status) -> None:
        node.observer.heard(client, credentials, status.message)
        done(status, responses[0] if responses else b"")

    exchange = call_to(node)(
        loop,
        node,
        path,
        client,
        metadata={**(metadata or {}), **credentials},
        timeout_s=timeout_s,
        on_message=responses.append,
        on_end=ended,
    )
    exchange.send(request, last=True)
    return exchange
