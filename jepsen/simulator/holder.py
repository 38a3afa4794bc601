"""A client that keeps hundreds of leases alive on one stream, as a library does for a process."""

import asyncio
from typing import Any, Final

import grpc
import grpc.aio

from jepsen.history import Outcome
from jepsen.rounds.client import Connection, Failed, failed
from jepsen.simulator.channel import Channel, World
from jepsen.simulator.clients import Client
from kvstore.client import Rpcs
from kvstore.pb import rpc_pb2
from kvstore.testing.simulation.machines.node import Node

TTL_S: Final = 12
RENEW_EVERY_S: Final = TTL_S / 3
CONCURRENT_GRANTS: Final = 20
SWITCH_CHANCE: Final = 0.1
"""Chance that the client switches to another member after a round of renewals."""


class Holder(Client):
    """Keeps a fixed number of leases alive, and replaces those that expire."""

    def __init__(self, world: World, name: str, leases: int) -> None:
        super().__init__(world, name, 0.1)
        self._lease_count = leases
        self._leases: list[int] = []

    async def step(self, node: Node, connection: Connection) -> None:
        """Renew all leases through one member until it fails or the client leaves."""
        channel = Channel(self.world, self.name, node, self.random)
        call = Rpcs(channel)["Lease/LeaseKeepAlive"]()
        try:
            while not self.world.stopped:
                await self._grant(connection)
                await self._renew(call)
                if self.random.random() < SWITCH_CHANCE:
                    return
                await asyncio.sleep(RENEW_EVERY_S)
        except grpc.RpcError as error:
            raise failed(error) from None
        except asyncio.InvalidStateError:
            raise Failed(Outcome.INFO, "the stream has ended") from None
        finally:
            call.cancel()

    async def _grant(self, connection: Connection) -> None:
        while missing := self._lease_count - len(self._leases):
            ids = [self.random.getrandbits(62) + 1 for _ in range(min(missing, CONCURRENT_GRANTS))]
            await asyncio.gather(*(connection.call("grant", ID=i, TTL=TTL_S) for i in ids))
            self._leases += ids

    async def _renew(self, call: Any) -> None:
        """Send all renewals at once, then read the responses."""
        for lease in self._leases:
            await call.write(rpc_pb2.LeaseKeepAliveRequest(ID=lease))
        alive = []
        for _ in self._leases:
            response = await call.read()
            if response is grpc.aio.EOF:
                raise Failed(Outcome.INFO, "the stream has ended")
            if response.TTL:
                alive.append(response.ID)
        self._leases = alive
        self.checks.count("all leases of a stream renewed")
