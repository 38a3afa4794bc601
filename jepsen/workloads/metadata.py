"""Reads of everything but keys: leases, users, roles, members, alarms; see `checkers.metadata`."""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any, Final

from jepsen.checkers.leases import NS_PER_S
from jepsen.checkers.metadata import LOCAL_READ, MEMBER, METADATA, check_metadata
from jepsen.history import Op, Outcome
from jepsen.rounds.client import Connection, Failed
from jepsen.rounds.recorder import Recorder, blank
from jepsen.verdict import Verdict
from jepsen.workloads.base import Workload
from jepsen.workloads.metadata_kinds import KINDS, LISTINGS, Item, Request, ttl_part
from kvstore.api import errors

MAX_ITEMS: Final = 30
"""The most items that wait for their next write at once."""
WRITE_SHARE: Final = 0.25
PAUSES_S: Final = (0, 0, 0, 0, 1, 15)
"""Pauses between an item's writes. Long pauses let the item span restarts and snapshots."""
PATIENCE_S: Final = 2.0
_ALWAYS_LOCAL: Final = "Lease/LeaseLeases"
"""Any server may answer this RPC from local state (LSE-19)."""
_LOCAL_IN_ETCD: Final = ("Lease/LeaseTimeToLive", "Cluster/MemberList")
"""RPCs that etcd may answer from local state: leases on a deposed leader, MemberList in 3.4."""
AFTER_WRITE_SHARE: Final = 0.15
"""Share of those calls that follow a write, so that every server must answer them freshly. It is
small, because the write also hides a member that fails to ask its leader."""
_NOT_FOUND: Final = (
    errors.LEASE_NOT_FOUND.message,
    errors.USER_NOT_FOUND.message,
    errors.ROLE_NOT_FOUND.message,
)
_BARRIER: Final = b"metadata-barrier"


@dataclass(slots=True)
class _ItemPlan:
    """An item, and its remaining writes as (operation name, path, request)."""

    item: Item
    writes: list[tuple[str, str, Request]]
    pause_s: int
    due: int = 0
    """Time of the next write. It is 0 unless the creation was acknowledged."""


class Metadata(Workload):
    """Clients create, read and delete leases, users and roles, and list members and alarms."""

    name = METADATA
    min_ops = 20

    def __init__(self, recorder: Recorder, random: Random) -> None:
        super().__init__(recorder, random)
        self._prefix = f"1{random.getrandbits(32):08x}"
        """Distinguishes this workload's names and lease ids from all others."""
        self._created = 0
        self._waiting: list[_ItemPlan] = []
        self._recent: deque[Item] = deque(maxlen=5)
        self._connections: Sequence[Connection] = ()

    async def begin(self, connections: Sequence[Connection]) -> None:
        self._connections = connections

    async def step(self, client: int, connection: Connection) -> None:
        calls = _Calls(self, client, connection)
        random = self.random
        writes = random.random() < WRITE_SHARE and self._may_change_users()
        if writes and (plan := self._next_plan()):
            await self._advance(calls, plan)
            return
        idle_items = [plan.item for plan in self._waiting if plan.due]
        items = self._recent if random.random() < 0.7 else idle_items
        if items and random.random() < 0.4:
            await calls.get(random.choice(items))
            return
        match random.choice((*LISTINGS, MEMBER, "auth_status", "alarm")):
            case "auth_status":
                await calls.run("auth_status", "", ("Auth/AuthStatus", {}), _auth_revision)
            case "alarm":
                await calls.run("alarm", "", ("alarm", {}), lambda response: None)
            case kind if kind in LISTINGS:
                await calls.list_all(kind, self._prefix)
            case _:
                await calls.list_members()
                await self._on_other_member(calls).list_members()

    def _on_other_member(self, calls: _Calls) -> _Calls:
        """Return `calls` redirected to a different, responsive member, if there is one."""
        others = [c for c in self._connections if c.name != calls.member.name and not c.silent]
        return replace(calls, member=self.random.choice(others or [calls.member]))

    def _next_plan(self) -> _ItemPlan | None:
        """Take an item whose next write is due, or else plan a new one."""
        for position, plan in enumerate(self._waiting):
            if plan.due <= self.recorder.now():
                return self._waiting.pop(position)
        if len(self._waiting) >= MAX_ITEMS:
            return None
        self._created += 1
        item = self.random.choice(KINDS)(f"{self._prefix}{self._created:07x}")
        part = f"{item.path}/{item.part}"
        writes = [("create", item.path, item.create), ("create", part, item.add_part)]
        if self.random.random() < 0.5:
            writes.append(("delete", part, item.remove_part))
        writes.append(("delete", item.path, item.delete))
        return _ItemPlan(item, writes, self.random.choice(PAUSES_S))

    async def _advance(self, calls: _Calls, plan: _ItemPlan) -> None:
        """Send an item's next write. After a failure, skip to its deletion, which is retried."""
        item = plan.item
        f, path, request = plan.writes[0]
        op = await calls.write(f, path, request, item.ttl if request is item.create else 0)
        if op.outcome is Outcome.OK:
            self._recent.append(item)
            del plan.writes[0]
            plan.due = op.end + plan.pause_s * NS_PER_S
        elif op.error.endswith(_NOT_FOUND):
            return
        else:
            del plan.writes[:-1]
        if plan.writes:
            self._waiting.append(plan)
        if op.outcome is Outcome.OK:
            await self._read_back(calls, item, listed=path == item.path)

    async def _read_back(self, writer: _Calls, item: Item, *, listed: bool) -> None:
        """Read the item through another member, which may not have applied the write yet."""
        calls = self._on_other_member(writer)
        if listed and self.random.random() < 0.7:
            await calls.list_all(item.path.partition("/")[0], self._prefix)
        else:
            await calls.get(item)

    def judge(self, ops: Sequence[Op]) -> list[Verdict]:
        return [check_metadata(ops)]


@dataclass(frozen=True, slots=True)
class _Calls:
    """The recorded calls of one client to one member."""

    workload: Workload
    client: int
    member: Connection

    async def write(self, f: str, path: str, request: Request, ttl: int) -> Op:
        def created(response: Any) -> list[str] | None:
            if f != "create":
                return None
            return [path, f"{path}/{ttl_part(response.TTL)}"] if ttl else [path]

        return await self.run(f, path, request, created, ttl)

    async def get(self, item: Item) -> None:
        def shown(response: Any) -> list[str]:
            parts = item.parts(response)
            return [] if parts is None else [item.path, *(f"{item.path}/{p}" for p in parts)]

        await self.read(item.path, item.get, shown)

    async def list_all(self, kind: str, prefix: str) -> None:
        rpc, names = LISTINGS[kind]

        def shown(response: Any) -> list[str]:
            return [f"{kind}/{name}" for name in names(response) if name.startswith(prefix)]

        await self.read(kind, (rpc, {}), shown)

    async def list_members(self) -> None:
        await self.read(MEMBER, ("Cluster/MemberList", {"linearizable": True}), _members)

    async def read(self, path: str, request: Request, shown: Callable[[Any], list[str]]) -> None:
        await self.run("read", path, request, shown, request[0].partition("/")[2])

    async def run(
        self, f: str, key: str, request: Request, result: Callable[[Any], Any], value: Any = None
    ) -> Op:
        """Call an RPC. `result` turns the response into the operation's result."""
        rpc, fields = request
        may_be_local = rpc in _LOCAL_IN_ETCD
        writes_first = rpc == _ALWAYS_LOCAL or (
            may_be_local and self.workload.random.random() < AFTER_WRITE_SHARE
        )
        is_excused = may_be_local and not writes_first and not self.workload.is_kvstore

        async def call(op: Op) -> None:
            try:
                response = await (self._call_caught_up if writes_first else self._call)(
                    rpc, **fields
                )
            except Failed as failure:
                if f != "read" or not str(failure).endswith(_NOT_FOUND):
                    raise
                op.result = []
            else:
                op.result = result(response)
                op.revision = 0 if f == "read" else response.header.revision

        op = blank(
            self.client, METADATA, LOCAL_READ if is_excused else f, key, value, self.member.name
        )
        return await self.workload.recorder.op(op, call)

    async def _call(self, rpc: str, **fields: Any) -> Any:
        return await self.member.call(rpc, PATIENCE_S, **fields)

    async def _call_caught_up(self, rpc: str, **fields: Any) -> Any:
        """Make a local read fresh by writing first. Fails if a restart may have come between."""
        unique = b"%x" % self.workload.random.getrandbits(64)
        before = (await self._call("put", key=_BARRIER, value=unique)).header
        response = await self._call(rpc, **fields)
        after = (await self._call("range", key=_BARRIER)).header
        if after.raft_term != before.raft_term or 0 < response.header.revision < before.revision:
            raise Failed(Outcome.FAIL, "the leader changed or the member restarted during the read")
        return response


def _auth_revision(response: Any) -> int:
    return int(response.authRevision)


def _members(response: Any) -> list[str]:
    """Return two items per member, its id and its role, so that the checker tracks both."""
    return [
        f"{MEMBER}/{member.ID:x}{role}"
        for member in response.members
        for role in ("", " as a learner" if member.isLearner else " as a voter")
    ]
