"""The simulated cluster, which inherits the faults on links, calls and the store.

Faults on members and processes are written anew, since there are no signals. A method that waits
blocks its caller, while everything else goes on in virtual time.
"""

import io
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Any

import grpc

from kvstore.api.errors import Code, Status
from kvstore.api.rpcs import find_rpc
from kvstore.cluster.base import BaseCluster
from kvstore.cluster.credentials.admin import Admin, Metadata
from kvstore.cluster.credentials.security import ROOT, User
from kvstore.cluster.faults.injection import FaultMissed, Injection, Injections, Target
from kvstore.cluster.faults.links import LinkFaults
from kvstore.cluster.processes.launch import START_S, NotInTime, never
from kvstore.cluster.recording.records import Fault
from kvstore.pb import rpc_pb2
from kvstore.server.node.applied import load_applied
from kvstore.server.snapshot.export import export
from kvstore.testing.simulation.channel import rpc_error
from kvstore.testing.simulation.event_loop import SimulationError, running
from kvstore.testing.simulation.machines.node import Node
from kvstore.testing.simulation.machines.rpc import Exchange
from kvstore.testing.simulation.members import Links, Member
from kvstore.testing.simulation.world import Process, World
from kvstore.transfer.key_file import KeyFile


def _block(seconds: float, done: Callable[[], bool]) -> bool:
    if done():
        return True
    if not (loop := running()).may_block:
        raise SimulationError(f"only the test can inject this fault, not the process {loop.name}")
    return loop.block(seconds, done)


def _send(
    members: Sequence[Member],
    number: int,
    rpc: str,
    request: Any,
    timeout_s: float,
    metadata: Metadata,
) -> Any:
    method = find_rpc(rpc)
    node = members[number].node
    responses: list[bytes] = []
    statuses: list[Status] = []
    exchange = Exchange(
        node.loop,
        node,
        method.path,
        "faults",
        metadata=dict(metadata),
        on_message=responses.append,
        on_end=statuses.append,
    )
    exchange.send(request.SerializeToString(), last=True)
    if not _block(timeout_s, lambda: bool(statuses)):
        exchange.cancel()
        statuses.append(Status(Code.DEADLINE_EXCEEDED, "Deadline Exceeded"))
    if statuses[0].code is not Code.OK:
        raise rpc_error(statuses[0])
    return method.response.FromString(responses[0])


class _RecordedInjections(Injections):
    """`Injections` that also records each fault for the report."""

    def __init__(self, world: World) -> None:
        super().__init__(world.members.all, log=lambda _: None)
        self._world = world
        self._all: list[tuple[Injection, Fault]] = []

    def add(self, name: str, numbers: Iterable[int], detail: str = "", **options: Any) -> Injection:
        fault = Fault(name, [], self._world.now_ns, self._world.now_ns)
        undo = options.pop("undo", None)

        def end() -> None:
            undo()
            fault.end = self._world.now_ns

        injection = super().add(name, numbers, detail, **options, undo=end if undo else None)
        self._all.append((injection, fault))
        return injection

    def records(self) -> list[Fault]:
        for injection, fault in self._all:
            fault.targets = injection.targets
            fault.detail = injection.detail
            fault.effect = injection.hits
            if injection.active:
                fault.end = self._world.now_ns
        return [fault for _, fault in self._all]


class SimulatedCluster(BaseCluster):
    """The simulated counterpart of `Cluster`.

    Attributes:
        faults_asked: the test has called chaos or a fault, even if that had nothing to hit.
    """

    members: list[Member]
    links: Links
    injections: _RecordedInjections

    def __init__(self, world: World, users: Mapping[str, User], keys: KeyFile) -> None:
        self._world = world
        self.faults_asked = False
        self.members = world.members.all
        self.calls = world.proxy
        self.links = world.members.links
        self.root_password = users[ROOT].password if users else ""
        self.admin = Admin(self, users, keys, partial(_send, self.members))
        self.injections = _RecordedInjections(world)
        self.link_faults = LinkFaults(lambda: self.links, self.injections)

    def records(self) -> list[Fault]:
        return self.injections.records()

    @property
    def numbers(self) -> list[int]:
        return list(range(len(self.members)))

    def resolve(self, *targets: Target) -> list[int]:
        try:
            return super().resolve(*targets)
        except ValueError as error:
            raise ValueError(f"{error}; the processes are {list(self._world.processes)}") from None

    def leader(self, timeout_s: float = START_S) -> int:
        _block(timeout_s, lambda: self._world.members.leader() is not None)
        if (leader := self._world.members.leader()) is None:
            raise NotInTime(f"not within {timeout_s:g} s: a leader is elected")
        return leader

    def leader_now(self) -> int | None:
        return self._world.members.leader()

    def prepare(self) -> None:
        """Import the keys and add the users, if there are any."""
        if self.admin.must_prepare:
            self.admin.prepare(self.leader(), START_S)
            self.wait_ready()

    def wait_ready(self) -> None:
        """Wait until every member answers a linearizable read."""
        for number, member in enumerate(self.members):
            end = self._world.loop.now + START_S
            while not (_block(START_S, partial(_serves, member.node)) and self._can_read(number)):
                if self._world.loop.now > end:
                    raise NotInTime(f"not within {START_S:g} s: {member.name} serves")

    def _can_read(self, number: int) -> bool:
        try:
            self.admin.call(number, "KV/Range", rpc_pb2.RangeRequest(key=b"health"))
        except grpc.RpcError as error:
            return error.code() not in (
                grpc.StatusCode.UNAVAILABLE,
                grpc.StatusCode.DEADLINE_EXCEEDED,
            )
        return True

    def heal(self) -> None:
        self.injections.heal(lambda fault: fault.name != "nospace")
        self.wait_ready()
        self.injections.heal(lambda fault: True)

    # Members and processes.

    def _processes(self, targets: Sequence[Target]) -> list[Process]:
        """Return the processes that the targets name, or [] if they name members."""
        found = [self._world.processes[t] for t in map(str, targets) if t in self._world.processes]
        if found and len(found) < len(targets):
            raise ValueError(f"name either members or processes, not both: {list(targets)}")
        if ended := [process.name for process in found if not process.running]:
            raise FaultMissed(f"the process {ended[0]} is not running")
        if any(process is running().owner for process in found):
            raise ValueError("a process cannot inject a fault into itself")
        return found

    def _register(
        self, name: str, processes: Sequence[Process], undo: Callable[[], object]
    ) -> Injection:
        return self.injections.on_processes(name, [each.name for each in processes], undo)

    def kill(self, *targets: Target) -> Injection:
        if processes := self._processes(targets):
            for process in processes:
                process.kill()
            return self._register("kill-copy", processes, partial(_start_processes, processes))
        chosen = list(dict.fromkeys(self.resolve(*targets) or self.numbers))
        nodes = [self.members[number].node for number in chosen if self.members[number].running]
        for node in nodes:
            node.crash()
        return self.injections.add(
            "kill", chosen, unit="member", hits=lambda: len(nodes), undo=partial(_start, nodes)
        )

    def restart(self, *targets: Target) -> Injection:
        if self._processes(targets):
            injection = self.kill(*targets)
            injection.heal()
            return injection
        chosen = list(dict.fromkeys(self.resolve(*targets) or self.numbers))
        nodes = [self.members[number].node for number in chosen]
        injection = self.injections.add(
            "restart", chosen, unit="member", hits=lambda: len(nodes), undo=partial(_start, nodes)
        )
        for node in nodes:
            incarnation = node.process.incarnation
            if node.up and not node.stopping:
                node.resume()
                node.terminate(lambda: None)
                if not _block(START_S, partial(_has_ended, node, incarnation)):
                    node.crash()
        injection.heal()
        return injection

    def pause(self, target: Target) -> Injection:
        if processes := self._processes([target]):
            return self._register("pause-copy", processes, processes[0].pause())
        [number] = self.resolve(target)
        node = self.members[number].node
        if not self.members[number].active:
            raise FaultMissed(f"{node.name} is down or paused already")
        incarnation = node.process.incarnation
        node.pause(math.inf)

        def resume() -> None:
            if node.process.incarnation == incarnation:
                node.resume()

        return self.injections.add("pause", [number], unit="member", hits=lambda: 1, undo=resume)

    def snapshot(self) -> bytes:
        node = self.members[self.leader()].node
        applied = node.member.applied_index
        file = io.BytesIO()
        if not _block(START_S, partial(_has_committed, node, applied)):
            raise NotInTime(f"not within {START_S:g} s: {node.name} has committed its data")
        export(node.backend.last_commit(), file)
        return file.getvalue()

    def rollback(self, snapshot: bytes) -> Injection:
        if not isinstance(snapshot, bytes):
            raise TypeError(f"snapshot: expected the result of sim.snapshot(), not {snapshot!r}")
        self._world.members.restore(snapshot)
        nodes = [member.node for member in self.members]
        injection = self.injections.add("rollback", [], unit="member", hits=lambda: len(nodes))
        _block(self.links.longest_s(), never)  # no message of the old cluster may reach the new one
        _start(nodes)
        self.leader()
        return injection

    def disconnect(self, name: str) -> Injection:
        if not (processes := self._processes([name])):
            names = ", ".join(self._world.processes)
            raise ValueError(f"there is no process {name!r}, only {names}")
        return self._register("cut-copy", processes, processes[0].cut())


def _has_committed(node: Node, index: int) -> bool:
    with closing(node.backend.last_commit()) as commit:
        applied = load_applied(commit)
    return applied is not None and applied.index >= index


def _has_ended(node: Node, incarnation: int) -> bool:
    return node.process.incarnation != incarnation


def _serves(node: Node) -> bool:
    return node.serves


def _start_processes(processes: Iterable[Process]) -> None:
    for process in processes:
        process.start()


def _start(nodes: Iterable[Node]) -> None:
    for node in nodes:
        if not node.up:
            # A queued event closes the previous incarnation's tasks, and must run first.
            node.loop.after(0.0, f"{node.name} starts", partial(_start_if_down, node))


def _start_if_down(node: Node) -> None:
    if not node.up:
        node.start()
