"""Leases whose holders have died; see `checkers.expiry`."""

import asyncio
from collections.abc import Sequence
from functools import partial
from random import Random

from jepsen.checkers.expiry import EXPIRY, PROBE_S, TERM_PROBES, TTL_S, check_expiry
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from kvstore.pb.rpc_pb2 import PutRequest, RangeRequest, RequestOp


class Expiry(Workload):
    """Each client lets a lease expire, and keeps writing until the lease's key is deleted."""

    name = EXPIRY
    min_ops = 10

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._abandoned: dict[int, str] = {}

    async def step(self, client: int, connection: Connection) -> None:
        if client not in self._abandoned:
            lease = str(self.random.getrandbits(62) + 1)
            op = blank(client, self.name, "abandon", lease, TTL_S, connection.name)
            await self.recorder.op(op, partial(_abandon, connection))
            if op.outcome is Outcome.OK:
                self._abandoned[client] = lease
            return
        await asyncio.sleep(PROBE_S)
        op = blank(client, self.name, "probe", self._abandoned[client], None, connection.name)
        await self.recorder.op(op, partial(_probe, connection))
        if op.outcome is Outcome.OK and not op.result[0]:
            del self._abandoned[client]

    async def end(self, connections: Sequence[Connection]) -> None:
        """Probe the last leases until they expire, which elections may have delayed."""
        for _ in range(TERM_PROBES + 1):
            if connections[0].silent:
                return
            await asyncio.gather(*(self.step(client, connections[0]) for client in self._abandoned))

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [check_expiry(ops)]


async def _abandon(connection: Connection, op: Op) -> None:
    grant = await connection.call("grant", ID=int(op.key), TTL=TTL_S)
    await connection.call("put", key=_key(op), lease=grant.ID)
    # Renew, so the TTL has surely started: a follower may acknowledge the grant before that.
    await connection.renew(grant.ID)
    op.result = [grant.TTL, grant.header.raft_term]


async def _probe(connection: Connection, op: Op) -> None:
    read = RequestOp(request_range=RangeRequest(key=_key(op)))
    write = RequestOp(request_put=PutRequest(key=b"expiry/probe"))
    response = await connection.call("txn", success=[read, write])
    op.result = [bool(response.responses[0].response_range.kvs), response.header.raft_term]
    op.revision = response.header.revision


def _key(op: Op) -> bytes:
    return f"expiry/{op.key}".encode()
