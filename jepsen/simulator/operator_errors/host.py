"""A simulated host that runs the real server's start code."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Final, cast

from jepsen.simulator.operator_errors import refusals
from jepsen.simulator.operator_errors.network import Hosts
from jepsen.simulator.operator_errors.start import Start, fetch_members
from jepsen.simulator.operator_errors.truth import (
    EMPTY,
    ClusterIncarnation,
    Directory,
    GroundTruth,
    ServerRun,
    check_applied,
    check_revision,
)
from kvstore.pb import rpc_pb2
from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.datadir import State
from kvstore.server.config.config import Config
from kvstore.server.identity.values import Identity
from kvstore.server.main.assembly import Parts
from kvstore.server.main.process import Server
from kvstore.server.mvcc.store import Changes
from kvstore.server.node.bootstrap import FIRST_INDEX
from kvstore.server.peer.streams import Incoming
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.storage.wal.log import Batch, Wal
from kvstore.server.storage.wal.replay import LogState
from kvstore.testing.simulation.machines.aio import SimThread, new_event_loop
from kvstore.testing.simulation.machines.disk import Disk, DiskWriter
from kvstore.testing.simulation.machines.loop import Loop, Process, Violation
from kvstore.testing.simulation.machines.node import COMMIT_S, Node
from kvstore.testing.simulation.machines.rpc import Exchange, SimPort
from raft import Message

SMALL_QUOTA: Final = 8192
"""A quota in bytes that is smaller than the data of any cluster that uses it."""


class Host:
    """A URL, a command line, a mounted data directory, and at most one server process.

    Attributes:
        cluster: the name of the cluster that the operator intends it to join.
        command: the flags of its next start; `config` has the flags of its last start.
        refusal: why its last process has ended by itself; empty if it has not.
        start_warning: the last warning that ``--join`` logged.
        on_message: sees each Raft message that it receives, to time a fault.
        on_meeting: is called after each handshake, before its answer is sent, to time a fault.
        disturbed_until: the end of its last start or fault.
    """

    # Each start of the server process replaces these attributes.
    config: Config
    outside: _Outside
    parts: Parts
    server: Server
    sender: ServerRun
    """The peer process that sent the bytes being read."""

    def __init__(self, loop: Loop, hosts: Hosts, truth: GroundTruth, cluster: str) -> None:
        self.id = len(hosts.all) + 1
        self.name = f"h{self.id}"
        self.url = f"http://{self.name}.invalid:2380"
        self.client_url = f"http://{self.name}.invalid:2379"
        self.cluster = cluster
        self.command = Config()
        self.directory = truth.new_directory()
        self.server_run = ServerRun(self.name, self.directory)
        self.loop = loop
        self.hosts = hosts
        self.network = hosts.links
        self.observer = truth
        self.machine = SimpleNamespace(handle=lambda size: None)
        self.process = Process()
        self.aio = new_event_loop(loop, self.process, self.name)
        self.calls: dict[Exchange, None] = {}
        self.files = ExitStack()
        self.up = False
        """Whether its process has finished the start code, and listens."""
        self.refusal = self.start_warning = ""
        self.on_message: Callable[[Message], None] = lambda message: None
        self.on_meeting: Callable[[], None] = lambda: None
        self.disturbed_until = 0.0
        self._start: Start | None = None
        hosts.add(self)

    @property
    def runs(self) -> bool:
        return self._start is not None

    @property
    def serves(self) -> bool:
        return self.up and self.server.serving

    @property
    def is_admitted(self) -> bool:
        return self.up and self.parts.identities.admitted.is_set()

    @property
    def leader(self) -> ServerRun | None:
        """The process that this host's member believes to be the leader."""
        raft = self.parts.member.raft if self.up else None
        if raft is None or not raft.leader:
            return None
        return (
            self.server_run
            if raft.leader == raft.id
            else self.server_run.senders.get(raft.leader, [None])[-1]
        )

    @property
    def advice(self) -> str:
        """The process's exit message or, while it runs, its last logged reason for waiting."""
        if not self.up:
            return self.refusal or self.start_warning
        return self.parts.identities.waiting.advice

    @property
    def listed_urls(self) -> tuple[str, ...]:
        """This member's peer URLs, according to its own member list."""
        return self.parts.core.cluster.members[self.parts.member.raft.id].peer_urls

    @property
    def has_small_quota(self) -> bool:
        return self.config.quota_backend_bytes == SMALL_QUOTA

    def later(self, what: str, work: Callable[[], None]) -> None:
        """Schedule `work` as a separate event, which is dropped if the process dies first."""
        self.loop.after(0.0, f"{self.name} {what}", work, self.process)

    def start(self, kill_at: int = 0) -> None:
        """Start the process unless it is running. See `Start` for `kill_at`."""
        if self.runs:
            return
        self.config = replace(self.command, data_dir=str(self.directory.path))
        self.server_run = ServerRun(self.name, self.directory)
        self.refusal = self.start_warning = ""
        self.aio = new_event_loop(self.loop, self.process, self.name)
        self._start = Start(self, kill_at)
        self.later(f"starts on {self.directory.path.name}", self._start.resume)

    def kill(self) -> None:
        """Kill the process, if it is running. Unsynced writes are lost."""
        if self._start is None:
            return
        self.loop.trace(f"{self.name} ends")
        self._start.kill()
        self._start = None
        self.hosts.died(cast(Node, self))
        self.process.incarnation += 1
        self.process.paused_until = 0.0
        if self.up:
            self.outside.crash()
        self.up = False
        for exchange in self.calls:
            exchange.died()
        self.calls = {}
        self.aio.close_tasks()
        self.files.close()

    def mount(self, directory: Directory) -> Directory:
        """Kill the process and change its directory. Return the previous one."""
        self.kill()
        before, self.directory, self.refusal = self.directory, directory, ""
        return before

    def end(self, refusal: str) -> None:
        """Let the process exit with a message."""
        self.refusal = refusal.replace(self.config.data_dir, self.directory.path.name)
        refusals.count(self.observer, refusal)
        self.later(f"exits: {self.refusal}", self.kill)

    def begin(self, state: State, wal: Wal) -> None:
        """Run the member, as `server.main.process` does."""
        directory = self.directory
        for url in self.config.join.endpoints if self.config.join else ():
            other = self.hosts.at(url)
            if other and other.cluster != self.cluster and other.serves:
                raise Violation(f"{self.name} starts although --join answers for another cluster")
        if self.config.force_new_cluster and not directory.was_forced:
            directory.cluster = ClusterIncarnation(
                f"what {self.name} was forced with", state.applied.index
            )
            directory.has_sent = False
        elif directory.cluster.origin is None and state.applied.index == FIRST_INDEX:
            directory.cluster.origin = EMPTY
        directory.was_forced = self.config.force_new_cluster
        self.outside = _Outside(self, wal)
        self.parts = Parts(self.config, state, self.outside)
        self.server = Server(self.parts)
        self.server.ports = [SimPort(self.calls)]
        self.parts.identities._fetch = partial(fetch_members, self)  # type: ignore[method-assign]
        self._observe(self.parts)
        self.up = True
        self.parts.tasks.spawn(self._serve())
        self.aio.create_task(self._exit_when_stopping())

    async def _serve(self) -> None:
        await self.server.join()
        await self.server.work()
        self.server.serving = not self.server.stopping.is_set()
        self.disturbed_until = max(self.disturbed_until, self.loop.now)

    async def _exit_when_stopping(self) -> None:
        await self.server.stopping.wait()
        await self.server.stop()
        self.end(self.server.refusal or self.parts.membership.removal)

    def _observe(self, parts: Parts) -> None:
        """Hook into the member, to check what it receives, applies and refuses."""
        truth = self.observer
        run = self.server_run
        machine = parts.member.machine
        deliver = parts.transport.deliver
        publish = parts.store.on_events
        applied = machine.on_applied
        identities = parts.identities
        meet = identities.meet
        checked_index = parts.member.applied_index
        self.directory.is_provisional = lambda: identities.own.provisional

        def receive(messages: Sequence[Message]) -> None:
            for message in messages:
                truth.received(run, self.sender, message)
                self.on_message(message)
            deliver(messages)

        def on_events(first: int, changes: Changes) -> None:
            for revision, events in enumerate(changes, first):
                check_revision(run, revision, [key for _, key, *_ in events])
            publish(first, changes)

        def on_applied() -> None:
            applied()
            nonlocal checked_index
            for index in range(checked_index + 1, parts.member.applied_index + 1):
                if term := parts.member.raft.log.term_at(index):
                    check_applied(run, index, term)
            checked_index = parts.member.applied_index
            self._applied()

        def met(peer: int, introduction: bytes, *, listed: bool) -> str:
            was_serving = self.serves and self.leader and not self.server.refusal
            objection = meet(peer, introduction, listed=listed)
            if was_serving and self.server.refusal:
                self._check_stop()
            refusals.count(truth, objection)
            self.on_meeting()
            return objection

        parts.transport.deliver = receive
        parts.store.on_events = on_events
        machine.on_applied = on_applied
        parts.identities.meet = met  # type: ignore[method-assign]
        parts.router.on_failure = self.loop.fail

    def _check_stop(self) -> None:
        """Fail the run if a leaderless peer has caused this serving member to stop."""
        for host in self.hosts.all:
            if host.server_run is self.sender and host.leader is None:
                stop = f"{host.name} has no quorum, and stops {self.name}, which serves"
                self.loop.fail(Violation(stop))

    def _applied(self) -> None:
        """If this member is the first to apply this index, check promotions and alarms."""
        member = self.parts.member
        cluster = self.directory.cluster
        if member.applied_index <= max(cluster.committed, FIRST_INDEX) or cluster.may_fork:
            return
        members = self.parts.core.cluster.members
        for info in members.values():
            if info.id in cluster.learners and not info.is_learner and info.id in cluster.holders:
                self._check_promotion(cluster.holders[info.id], info.peer_urls)
            if self.parts.applier.alarms.has(info.id, rpc_pb2.NOSPACE):
                raise Violation(f"{info.name} has raised NOSPACE in a cluster that has room")
        cluster.committed = member.applied_index
        cluster.voters = [info.id for info in members.values() if not info.is_learner]
        cluster.learners = members.keys() - cluster.voters

    def _check_promotion(self, directory: Directory, urls: tuple[str, ...]) -> None:
        self.observer.count("learner promoted")
        for host in self.hosts.all:
            if host.directory is directory and host.url not in urls:
                raise Violation(f"{host.name} was promoted, and cannot be reached at {urls[0]}")
            if host.directory is directory and host.up and host.has_small_quota:
                raise Violation(f"{host.name} was promoted, and the data does not fit its quota")


class _Log(Disk):
    """The real WAL, written with the simulated delays of `DiskWriter`."""

    def __init__(self, wal: Wal, directory: Directory) -> None:
        super().__init__(LogState())
        self._wal = wal
        self._directory = directory

    def append(self, batches: list[Batch]) -> None:
        self._wal.append(batches)
        self._directory.last_index = self._wal._state.last_index

    def release(self, index: int) -> None:
        self._wal.release(index)


class _Outside:
    """The simulated I/O of one server process. It also acts as the log writer."""

    make_room: Callable[[], None]  # never called: this disk does not fill up

    def __init__(self, host: Host, wal: Wal) -> None:
        self.random = host.loop.random
        self.fatal = host.loop.fail
        self._host = host
        self._log = _Log(wal, host.directory)
        self._thread = SimThread(host.loop, host.process, host.name, lambda: COMMIT_S)

    def processor_time(self) -> float:
        return 0.0

    def next_iteration(self, work: Callable[[], None]) -> None:
        self._host.aio.call_later(0.0, work)

    def log_writer(self, persisted: Callable[[int], None], observe: object) -> _Outside:
        host = self._host
        self._writer = DiskWriter(
            host.loop,
            host.process,
            host.name,
            self._log,
            lambda token: host.aio.enter(partial(persisted, token)),
            self.fatal,
        )
        self.submit = self._writer.submit
        self.release = self._writer.release
        return self

    async def close(self) -> None:
        self._writer.close()

    def transport(self, state: State) -> PeerTransport:
        host = self._host
        self._transport = PeerTransport(
            state.cluster.cluster_id,
            state.member_id,
            own_urls=host.config.initial_advertise_peer_urls,
            connect=lambda peer, url, factory: host.hosts.dial(host, url, factory),
        )
        return self._transport

    def accept_peer(self) -> asyncio.Protocol:
        return Incoming(self._transport)

    def backend_thread(self) -> Executor:
        return self._thread

    def save_identity(self, snap_dir: Path, identity: Identity) -> None:
        identity_file.save(snap_dir, identity)

    def crash(self) -> None:
        self._writer.crash()
        self._thread.crash()
