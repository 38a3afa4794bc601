"""Registers: read, write and compare-and-set of single keys."""

from collections.abc import Sequence
from typing import Any

from jepsen.checkers import linearizable, revisions
from jepsen.history import Op
from jepsen.rounds.client import Connection
from jepsen.rounds.recorder import blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from kvstore.pb import rpc_pb2

KEYS = 8
OPS_PER_KEY = 2000
"""After this many operations a new key is used, which bounds the checker's search."""


class Register(Workload):
    """Clients read, write and compare-and-set single keys.

    Values are numbers that no one else writes, so that a read names the write it saw.
    """

    name = "register"
    _count = 0

    async def step(self, client: int, connection: Connection) -> None:
        self._count += 1
        number = self._count  # copy it, since other clients increment it during this step
        generation = number // (KEYS * OPS_PER_KEY)
        key = f"register/{generation}/{self.random.randrange(KEYS)}"
        f = self.random.choice(("read", "read", "write", "cas"))
        if f == "read":
            op = blank(client, self.name, "read", key, None, connection.name)
            await self.recorder.op(op, lambda o: self._read(o, connection))
        elif f == "write":
            op = blank(client, self.name, "write", key, number, connection.name)
            await self.recorder.op(op, lambda o: self._write(o, connection))
        else:
            read = blank(client, self.name, "read", key, None, connection.name)
            await self.recorder.op(read, lambda o: self._read(o, connection))
            expected = read.result[0] if read.result else None
            if isinstance(expected, str):
                return  # a corrupt value; the checkers will report the recorded read
            value = [expected, number]
            op = blank(client, self.name, "cas", key, value, connection.name)
            await self.recorder.op(op, lambda o: self._cas(o, connection))

    async def _read(self, op: Op, connection: Connection) -> None:
        response = await connection.call("range", key=op.key.encode())
        op.revision = response.header.revision
        op.result = [None, 0]
        for kv in response.kvs:
            op.result = [_value(kv.value), kv.mod_revision]

    async def _write(self, op: Op, connection: Connection) -> None:
        response = await connection.call("put", key=op.key.encode(), value=b"%d" % op.value)
        op.revision = response.header.revision

    async def _cas(self, op: Op, connection: Connection) -> None:
        expected, new = op.value
        key = op.key.encode()
        response = await connection.call(
            "txn",
            compare=[_equals(key, expected)],
            success=[rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=b"%d" % new))],
        )
        op.result = bool(response.succeeded)
        op.revision = response.header.revision

    async def end(self, connections: Sequence[Connection]) -> None:
        keys = sorted({op.key for op in self.recorder.ops() if op.workload == self.name})
        for connection in connections:
            for key in keys:
                op = blank(-1, self.name, "read", key, None, connection.name)
                await self.recorder.op(op, lambda o, c=connection: self._read(o, c))  # type: ignore[misc]

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [linearizable.check(ops), revisions.check(ops)]


def _value(stored: bytes) -> int | str:
    """Decode a stored number. Anything else is kept as text, for the checkers to report."""
    return int(stored) if stored.isdigit() else stored.decode(errors="backslashreplace")


def _equals(key: bytes, expected: int | None) -> Any:
    if expected is None:
        return rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.VERSION, version=0)
    return rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.VALUE, value=b"%d" % expected)
