"""A client that sends a random mix of requests, to cover what the workloads leave out.

Each step draws one request and sends it. The oracle checks the response.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from jepsen.rounds.client import Connection, Failed
from jepsen.simulator.auth_oracle import OPERATOR
from jepsen.simulator.channel import TIMEOUT_S, Channel, World
from jepsen.simulator.clients import FIRST_KEY, KEYS, LAST_KEY, Client
from kvstore.pb import rpc_pb2
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.server.node.quota import UNLIMITED
from kvstore.testing.simulation.machines.node import Node

MAX_TTL_S: Final = 5
LONG_TTLS_S: Final = (20, 600, 7200)
"""The lease TTLs in a run of days."""
NO_SUCH_LEASE: Final = 77
"""A lease id that is never granted. A put with it fails its whole transaction."""
ROOM_BYTES: Final = 400
"""The cost of one small put against the quota, and a little more."""
ALARM_S: Final = 0.1
WATCH_S: Final = 0.3
"""How long a filtered watch lasts."""
Compare = rpc_pb2.Compare
_RESULTS: Final = Compare.EQUAL, Compare.GREATER, Compare.LESS, Compare.NOT_EQUAL
_NAMES: Final = {
    "request_put": "put",
    "request_delete_range": "delete",
    "request_range": "range",
    "request_txn": "txn",
}
Step = Callable[[Node, Connection], Awaitable[object]]


class RandomClient(Client):
    """Sends random requests of all kinds. Its only state is its leases."""

    def __init__(self, world: World, name: str, think_s: float, *, many_keys: bool = False) -> None:
        """`many_keys` selects nested transactions, watches and alarms instead of leases."""
        super().__init__(world, name, think_s)
        # Some runs renew often, so that renewals race with elections, checkpoints and expiries.
        renewals = world.plan.stream("renewals").choice((6, 6, 60))
        # With rare compactions, a watcher can fall far behind and still catch up.
        compactions = world.plan.stream("compactions").choice((0.1, 2, 4))
        self._steps: dict[Step, float] = {
            self._send_kv_request: 92, self._grant: 6, self._revoke: 2, self._renew: renewals,
            self._compact: compactions, self._status: 2,
        }  # fmt: skip
        if many_keys:
            self._steps = {self._send_kv_request: 18, self._watch: 1, self._alarm: 0.3}
        self._depth = 2 if many_keys else 1
        self._leases: list[int] = []

    def may_ask(self, node: Node) -> bool:
        return node.serves

    async def step(self, node: Node, connection: Connection) -> None:
        """Send one request. A learner serves nothing but local reads."""
        if node.member.raft.is_learner:
            await self._read(node, connection, self._range())
        else:
            [step] = self.random.choices([*self._steps], [*self._steps.values()])
            await step(node, connection)

    async def peek(self, node: Node) -> None:
        """Send an extra read or watch that would reveal a half-applied entry."""
        if not node.serves:
            return
        connection = self.connect(node)
        request = self._range()
        [kind] = self.random.choices(("keys", "leased", "txn", "watch"), (5, 2, 2, 1))
        with contextlib.suppress(Failed):
            if kind == "keys" or not node.serves_all:
                await self._read(node, connection, request)
            elif kind == "leased":
                request.key = b"lease/"
                request.range_end = b"lease0"
                await self._read(node, connection, request)
            elif kind == "txn":
                read = rpc_pb2.RequestOp(request_range=request)
                txn = rpc_pb2.TxnRequest(compare=[self._compare()], success=[read])
                await connection.send("txn", txn)
            else:
                await self._watch(node, connection)

    async def _send_kv_request(self, node: Node, connection: Connection) -> None:
        op = self._op([*KEYS], self._depth)
        kind = op.WhichOneof("request")
        assert kind is not None
        if kind == "request_range":
            await self._read(node, connection, op.request_range)
        else:
            await connection.send(_NAMES[kind], getattr(op, kind))

    async def _read(
        self, node: Node, connection: Connection, request: rpc_pb2.RangeRequest
    ) -> None:
        """Send a read: current or historical, linearizable or serializable."""
        request.serializable = node.member.raft.is_learner or self.random.random() < 0.25
        if self.random.random() < 0.3:
            newest = node.store.revision if request.serializable else self.checks.floor
            request.revision = self.earlier(newest, 20)
        await connection.send("range", request)

    def _op(self, free: list[bytes], depth: int) -> rpc_pb2.RequestOp:
        """Draw an operation that writes only keys in `free`, and no key twice on any path."""
        random = self.random
        [kind] = random.choices(("put", "delete", "range", "txn"), (5, 2, 6, 4 * depth))
        if kind == "range" or not free:
            return rpc_pb2.RequestOp(request_range=self._range())
        if kind == "txn":
            inner = free[: len(free) // 2] if depth < self._depth else free
            unused = [*inner]
            free[:] = free[len(inner) :]
            return rpc_pb2.RequestOp(request_txn=self._txn(unused, depth - 1))
        if kind == "delete":
            delete = rpc_pb2.DeleteRangeRequest(key=FIRST_KEY, range_end=LAST_KEY, prev_kv=True)
            if len(free) < len(KEYS) or random.random() < 0.8:
                key = free.pop(random.randrange(len(free)))
                delete = rpc_pb2.DeleteRangeRequest(key=key, prev_kv=random.random() < 0.7)
            else:
                free.clear()
            return rpc_pb2.RequestOp(request_delete_range=delete)
        key = free.pop(random.randrange(len(free)))
        put = rpc_pb2.PutRequest(key=key, value=self.new_value(), prev_kv=random.random() < 0.5)
        if random.random() < 0.3:
            put.lease = random.choice([*self._leases[-3:], 0, 0, NO_SUCH_LEASE])
            if random.random() < 0.7:
                put.key = b"lease/" + put.value
        return rpc_pb2.RequestOp(request_put=put)

    def _range(self) -> rpc_pb2.RangeRequest:
        random = self.random
        if random.random() < 0.6:
            return rpc_pb2.RangeRequest(key=random.choice(KEYS))
        return rpc_pb2.RangeRequest(
            key=FIRST_KEY,
            range_end=LAST_KEY,
            limit=random.choice((0, 0, 1, 3)),
            count_only=random.random() < 0.3,
            keys_only=random.random() < 0.2,
        )

    def _txn(self, free: list[bytes], depth: int) -> rpc_pb2.TxnRequest:
        random = self.random
        request = rpc_pb2.TxnRequest(compare=[self._compare() for _ in range(random.randrange(3))])
        for branch in (request.success, request.failure):
            unused = [*free]
            branch.extend(self._op(unused, depth) for _ in range(random.randint(1, 4)))
        return request

    def _compare(self) -> Compare:
        """Draw a compare whose operand is close to the key's current state."""
        key = self.random.choice(KEYS)
        result = self.random.choice(_RESULTS)
        current = self.checks.value_at(key, self.checks.floor) or KeyValue()
        compare = Compare(key=key, result=result)
        if self.random.random() < 0.2:
            compare.range_end = LAST_KEY
        if self.random.random() < 0.5:
            compare.target = Compare.VERSION
            compare.version = current.version
        else:
            compare.target = Compare.MOD
            compare.mod_revision = current.mod_revision
        return compare

    async def _watch(self, node: Node, connection: Connection) -> None:
        """Watch for a while from an earlier revision, filtering out puts or deletes."""
        create = rpc_pb2.WatchCreateRequest(
            key=FIRST_KEY,
            range_end=LAST_KEY,
            start_revision=max(self.checks.floor - 10, 1),
            filters=[self.random.choice((0, 1))],  # type: ignore[list-item]
        )
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WATCH_S), contextlib.aclosing(connection.watch(create)) as s:
                async for _ in s:
                    pass

    async def _grant(self, node: Node, connection: Connection) -> None:
        lease = self.random.getrandbits(62) + 1
        ttl = self.random.randint(1, MAX_TTL_S)
        if self.world.plan.days:
            ttl = self.random.choice(LONG_TTLS_S)
        await connection.call("grant", ID=lease, TTL=ttl)
        self._leases.append(lease)

    async def _revoke(self, node: Node, connection: Connection) -> None:
        if self._leases:
            await connection.call("revoke", ID=self._leases.pop())

    async def _renew(self, node: Node, connection: Connection) -> None:
        if not self._leases:
            return
        lease = self.random.choice(self._leases)
        if self.random.random() < 0.5:  # pick the lease that is closest to its expiry
            lease = min(self._leases, key=self.checks.lease_ends.__getitem__)
        if not await connection.renew(lease):
            self._leases.remove(lease)

    async def _compact(self, node: Node, connection: Connection) -> None:
        revision = self.earlier(self.checks.floor, 30)
        await connection.call("compact", revision=revision, physical=self.random.random() < 0.5)

    async def _status(self, node: Node, connection: Connection) -> None:
        await connection.call("status")

    async def _alarm(self, node: Node, connection: Connection) -> None:
        """Raise NOSPACE briefly, and disarm it even if the request's outcome is unknown."""
        self.checks.count("alarm")
        await self._fill_quota(node)
        request = rpc_pb2.AlarmRequest(
            action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=node.id, alarm=rpc_pb2.NOSPACE
        )
        pauses = [ALARM_S]
        try:
            await self._operator(node).send("alarm", request)
        except Failed:
            pauses.append(TIMEOUT_S)  # the request may still apply, so disarm again later
        request.action = rpc_pb2.AlarmRequest.DEACTIVATE
        for pause_s in pauses:
            await asyncio.sleep(pause_s)
            while not await self._try_disarm(request):
                await asyncio.sleep(0.5)

    async def _fill_quota(self, node: Node) -> None:
        """Leave a member room for one put briefly, so that concurrent ones cross its quota.

        The alarm that the member then proposes precedes any later request to it.
        """
        if not node.up:
            return
        quota = node.member.quota
        backend = node.member.backend
        # Do not save `quota.limit`: another client may have lowered it too.
        usual = min(node.limits.quota_bytes or UNLIMITED, backend.capacity)
        quota.limit = quota.size + backend.uncommitted_bytes + ROOM_BYTES
        try:
            await asyncio.sleep(ALARM_S)
        finally:
            quota.limit = usual

    def _operator(self, node: Node) -> Connection:
        """Return a connection with the permission to change alarms."""
        if self.checks.rights is None:
            return self.connect(node)
        return Connection(node.name, Channel(self.world, OPERATOR, node, self.random))

    async def _try_disarm(self, request: rpc_pb2.AlarmRequest) -> bool:
        """Try to disarm the alarm through a random member; return whether that succeeded."""
        with contextlib.suppress(Failed):
            if (node := self.choose()) is not None:
                await self._operator(node).send("alarm", request)
                return True
        return False
