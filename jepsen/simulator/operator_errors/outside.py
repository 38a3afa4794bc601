"""The I/O of a host's server process: real files, with simulated delays."""

from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from pathlib import Path

from jepsen.simulator.operator_errors.truth import (
    Directory,
)
from kvstore.server.bootstrap import identity_file
from kvstore.server.bootstrap.datadir import State
from kvstore.server.identity.values import Identity
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.storage.wal.log import Batch, Wal
from kvstore.server.storage.wal.replay import LogState
from kvstore.testing.simulation.machines.aio import SimThread
from kvstore.testing.simulation.machines.disk import Disk, DiskWriter
from kvstore.testing.simulation.machines.machine import Machine
from kvstore.testing.simulation.machines.node import COMMIT_S
from kvstore.testing.simulation.machines.outside import unix_time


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


class HostOutside:
    """The simulated I/O of one server process. It also acts as the log writer."""

    make_room: Callable[[], None]  # never called: this disk does not fill up

    def __init__(
        self,
        host: Machine,
        wal: Wal,
        directory: Directory,
        new_transport: Callable[[int, int], PeerTransport],
    ) -> None:
        """`new_transport` takes the ids of the cluster and of the member."""
        self.random = host.loop.random
        self.fatal = host.loop.fail
        self._host = host
        self._log = _Log(wal, directory)
        self._new_transport = new_transport
        self._thread = SimThread(host.loop, host.process, host.name, lambda: COMMIT_S)

    def processor_time(self) -> float:
        return 0.0

    def unix_time(self) -> float:
        return unix_time(self._host.loop.now)

    def next_iteration(self, work: Callable[[], None]) -> None:
        self._host.aio.call_later(0.0, work)

    def log_writer(self, persisted: Callable[[int], None], observe: object) -> HostOutside:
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
        return self._new_transport(state.cluster.cluster_id, state.member_id)

    def backend_thread(self) -> Executor:
        return self._thread

    def save_identity(self, snap_dir: Path, identity: Identity) -> None:
        identity_file.save(snap_dir, identity)

    def crash(self) -> None:
        self._writer.crash()
        self._thread.crash()
