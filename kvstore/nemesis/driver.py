"""Start a cluster, inject faults, record them, and heal it.

The caller decides which fault comes when: `jepsen.runner` for the workloads, and
`kvstore.testing.chaos` for a command.
"""

import asyncio
import contextlib
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import grpc

from kvstore.api import errors
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.credentials.rpc_errors import needs_login
from kvstore.cluster.faults.injection import FaultMissed, Injection
from kvstore.cluster.kubernetes.programs import ControlPlaneError
from kvstore.cluster.processes.launch import POLL_S, MemberEnded, NotInTime
from kvstore.cluster.proxies.links.namespaces import NamespaceError
from kvstore.cluster.recording import records
from kvstore.cluster.recording.run import Reach
from kvstore.nemesis import interrupts
from kvstore.nemesis.faults import changes, fair_time
from kvstore.nemesis.kind import Kind, Requires
from kvstore.nemesis.progress import Progress
from kvstore.nemesis.real_scene import RECOVERY_S, Anomaly, NoLeader, RealScene
from kvstore.nemesis.run_log import RunLog
from kvstore.nemesis.script_run import ScriptRun
from kvstore.server.storage.errors import StorageError
from kvstore.transfer.records import BadFile

REPAIR_S: Final = 5.0
"""How long to wait for a member once the run has a finding. No finding rests on this wait."""
FIRST_HIT_S: Final = 4.0
"""How much longer a fault on calls is held if it has hit no call yet. Some programs call rarely."""
ENDED: Final = "a member ended by itself"
NO_RECOVERY: Final = "no recovery"
_FAULT_ERRORS: Final = (
    NotInTime,
    MemberEnded,
    FaultMissed,
    ControlPlaneError,
    RuntimeError,
    OSError,
    StorageError,
    grpc.RpcError,
)
"""Errors of a fault that could not be started or ended."""


class NotStarted(Exception):
    """The members did not start to serve, so nothing was tested."""


def cluster_options(kinds: Sequence[Kind]) -> dict[str, Any]:
    """Return the arguments of `Cluster` that add the proxies for these faults."""
    options = {"client_links": Requires.CLIENT_LINKS, "call_faults": Requires.PROXY}
    return {name: True for name, need in options.items() if any(need in k.requires for k in kinds)}


def all_running(cluster: Cluster) -> bool:
    return all(cluster.members[number].running for number in cluster.numbers)


@contextlib.contextmanager
def start_cluster(
    size: int, directory: Path, kinds: Sequence[Kind], **options: Any
) -> Iterator[Cluster]:
    """Run a cluster that is prepared for these faults. `options` go to `Cluster`.

    Raises NotStarted, Interrupted.
    """
    needed = cluster_options(kinds)
    with ExitStack() as disks, ExitStack() as stack:
        try:
            cluster = stack.enter_context(Cluster(size, directory, **(needed | options)))
            for prepare in filter(None, (kind.prepare for kind in kinds)):
                prepare(cluster, disks)  # `disks` closes last: it must outlive the members
            with interrupts.raising():
                cluster.start()
        except (BadFile, MemberEnded, NotInTime, NamespaceError, OSError) as error:
            raise NotStarted(str(error)) from error
        except grpc.RpcError as error:
            raise NotStarted(f"the users could not be added: {error.details()}") from error
        yield cluster


class Timed(NamedTuple):
    """A fault of a round, how long it is held, and how long after the previous one it begins."""

    fault: ScriptRun
    seconds: float
    delay_s: float = 0.0


class Nemesis:
    """Injects the faults of one run.

    Attributes:
        scenes: what each fault and each repair has observed.
        injected: each fault's record.
        current: the record of the latest fault, until that fault has ended.
        has_begun: `current` is in force, and no longer waits for its moment.
        ended: findings about members that ended by themselves.
        outages: findings about members that did not serve again after a fault.
        left_out: fault -> why it cannot be injected here.
        errors: fault -> why it last failed to begin or end.
        unfinished: the first fault that failed and did not merely miss, with the cause.
        is_down: the last wait for the members has run out of time.
        is_starved: returns whether the machine is too busy to blame the server for a slow change.
        stop: set it to end the current fault early.
    """

    def __init__(
        self,
        cluster: Cluster,
        log: RunLog[Any],
        progress: Progress,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        """`on_change` is called whenever a fault may have added or removed members."""
        self.scenes: list[RealScene] = []
        self.injected: list[records.Fault] = []
        self.current: records.Fault | None = None
        self.has_begun = False
        self.ended: list[Anomaly] = []
        self.outages: list[Anomaly] = []
        self.left_out: dict[str, str] = {}
        self.errors: dict[str, str] = {}
        self.unfinished = ""
        self.is_down = False
        self.is_starved: Callable[[], bool] = lambda: False
        self.stop = asyncio.Event()
        self._in_force = 0
        """The number of faults that have begun and not ended."""
        self._cluster = cluster
        self._log = log
        self._progress = progress
        self._on_change = on_change

    def available(self, kinds: Iterable[Kind]) -> list[Kind]:
        """Return the kinds that are possible on this cluster; say why the others are not."""
        possible = []
        for kind in kinds:
            if why := kind.obstacle(self._cluster):
                self.left_out[kind.name] = why
                self._progress.say(f"left out: {kind.name} ({why})")
            else:
                possible.append(kind)
        return possible

    async def inject(self, fault: ScriptRun, seconds: float) -> records.Fault:
        """Begin a fault, hold it for `seconds`, end it, and wait until the members serve.

        Returns its record, at once if there was nothing to hit.
        """
        await self.inject_together([Timed(fault, seconds)])
        return self.injected[-1]

    async def inject_together(self, faults: Sequence[Timed]) -> None:
        """Like `inject`, for faults that overlap. Each begins once the previous one is in force."""
        self._record_exits()
        tasks = []
        try:
            for fault, seconds, delay_s in faults:
                if delay_s:
                    await asyncio.sleep(delay_s)
                begun = asyncio.Event()
                tasks.append(asyncio.create_task(self._inject(fault, seconds, begun)))
                await begun.wait()
                self.injected[-1].may_miss |= len(faults) > 1  # another fault may take its target
            succeeded = await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        if not all(succeeded):
            self._record_exits(
                [n for f, *_ in faults if f.kind.ends_members for n in f.scene.targets]
            )
            await asyncio.to_thread(self._heal)
        self._on_change()
        if not self.stop.is_set():
            names = " with ".join(each.fault.kind.name for each in reversed(faults))
            self._progress.fault(f"recovering from {names}")
            await self._await_service(names)
        self._progress.fault("")

    async def _inject(self, fault: ScriptRun, seconds: float, begun: asyncio.Event) -> bool:
        """Begin, hold and end one fault. Returns False if it failed."""
        kind = fault.kind
        self.current = record = self._log.fault(kind.name, [])
        self.injected.append(record)
        record.may_miss = kind.may_miss
        self._progress.fault(kind.name)
        self._in_force += 1
        fair_time.is_overlapped.set(lambda: self._in_force > 1)
        try:
            injection = await asyncio.to_thread(fault.begin)
            self._announce(record, injection)
            begun.set()
            await self._hold(kind, injection, seconds)
            await asyncio.to_thread(self._end, fault)
            _describe(record, injection)
            record.effect = injection.hits
            if not record.effect:
                self._progress.say(f"           {kind.name} missed: it had no effect")
        except asyncio.CancelledError:
            if begun.is_set():  # only its end counts its hits, so do not call it a miss
                record.effect = 1
                record.detail = f"{record.detail} (cut short)".strip()
            raise
        except _FAULT_ERRORS as error:
            if not (isinstance(error, FaultMissed) and kind.needs and not begun.is_set()):
                self._failed(fault, record, error)
                return False
            record.detail = f"it needs {kind.needs}"
            self._progress.say(f"{record.start / 1e9:7.1f} s  {kind.name} skipped: {record.detail}")
        finally:
            self._in_force -= 1
            begun.set()
            fault.close()
            record.end = self._log.now()
            self.current = None
            self.has_begun = False
            scene = fault.scene
            scene.anomalies[:] = [each._replace(time=record.end) for each in scene.anomalies]
            self.scenes.append(scene)
        return True

    def _announce(self, record: records.Fault, injection: Injection) -> None:
        _describe(record, injection)
        self.has_begun = True
        description = " ".join([record.name, *record.targets, record.detail]).rstrip()
        self._progress.say(f"{record.start / 1e9:7.1f} s  {description}")
        self._progress.fault(description)
        self._on_change()

    def _end(self, fault: ScriptRun) -> None:
        fault.end()
        if fault.kind.reach is Reach.DATA:  # delete its snapshots and backups, to save disk space
            for snapshot in self._cluster.directory.glob("snapshot-*.db"):
                snapshot.unlink()
            for backup in self._cluster.directory.glob("backup-*"):
                shutil.rmtree(backup)

    async def _await_service(self, after: str) -> None:
        """Wait until the members serve, or record an outage before the next fault can hide it."""
        began = self._log.now()
        try:
            await asyncio.to_thread(self._wait_ready)
        except (NotInTime, MemberEnded) as error:
            if all_running(self._cluster):  # else `_record_exits` reports the cause
                text = f"after {after}, {error}"
                self.outages.append(Anomaly(NO_RECOVERY, text, time=began))
                self._progress.say(f"           {NO_RECOVERY} {text}")

    def _wait_ready(self) -> None:
        """Wait until the members serve. Raises NotInTime only after the promised time.

        An outage that is already a finding gets a brief wait, and is not reported again.
        """
        is_reported = self.is_down and bool(self.outages)
        try:
            self._cluster.wait_ready(timeout_s=REPAIR_S if is_reported else RECOVERY_S)
        except NotInTime:
            self.is_down = True
            if not is_reported:
                raise
        else:
            self.is_down = False

    async def _hold(self, kind: Kind, injection: Injection, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.stop.wait(), seconds)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FIRST_HIT_S):
                while Requires.PROXY in kind.requires and not (
                    injection.hits or self.stop.is_set()
                ):
                    await asyncio.sleep(POLL_S)

    async def recover(self) -> list[Anomaly]:
        """Heal the cluster. Return the outages after all faults so far."""
        self._record_exits()
        await asyncio.to_thread(self._heal)
        findings = list(self.outages)
        began = self._log.now()
        try:
            await asyncio.to_thread(self._wait_ready)
        except (NotInTime, MemberEnded) as error:
            findings.append(Anomaly(NO_RECOVERY, str(error), time=began))
        return findings

    def repair(self, differing: Sequence[str]) -> bool:
        """Replace the members that differ or do not serve, so that a run can find further bugs.

        Returns False if too many are broken, or the replacement fails.
        """
        self._record_exits()
        cluster = self._cluster
        scene = RealScene(cluster, Random(), Random())
        self.scenes.append(scene)
        broken = [i for i in cluster.numbers if cluster.members[i].name in differing]
        for number in set(cluster.numbers).difference(broken):
            try:
                cluster.wait_ready(number, timeout_s=REPAIR_S)
            except NotInTime, MemberEnded:
                broken.append(number)
        if 2 * len(broken) >= len(cluster.numbers):
            return False
        try:
            for number in broken:
                self._progress.say(
                    f"           {cluster.members[number].name} is broken: replacing it"
                )
                changes.replace(scene, number)
        except _FAULT_ERRORS:
            return False
        self.is_down = False
        return True

    def _failed(self, fault: ScriptRun, record: records.Fault, error: Exception) -> None:
        if fault.injection is not None:
            _describe(record, fault.injection)
        record.targets = record.targets or list(fault.scene.targets)
        if isinstance(error, StorageError):  # files must stay readable after a kill
            fault.scene.found("unreadable files", str(error))
        elif isinstance(error, MemberEnded):  # the fault did not expect this exit
            fault.scene.found(ENDED, str(error))
        elif isinstance(error, changes.ChangeStuck) and not self.is_starved():
            fault.scene.found("membership change stuck", str(error))
        why = str(error).partition("\n")[0]
        if isinstance(error, grpc.Call):
            hint = (
                "; give root the password 'root', or use --user"
                if _lacks_root_password(error)
                else ""
            )
            why = f"{error.details()}{hint}"
        self.errors[record.name] = why
        if not isinstance(error, NoLeader | FaultMissed):  # `judging.worth` handles mere misses
            self.unfinished = self.unfinished or f"{record.name} did not work: {why}"
        record.detail = f"{record.detail} did not work: {why}".strip()
        self._progress.say(f"           {record.name}: {record.detail}")

    def _heal(self) -> None:
        """Restart and reconnect all members. Call `_record_exits` first."""
        self._cluster.heal()
        for number in self._cluster.numbers:
            if not self._cluster.members[number].running:
                self._cluster.start(number, wait=False)
            elif not self._cluster.members[number].active:
                self._cluster.resume(number)

    def _record_exits(self, expected: Sequence[str] = ()) -> None:
        """Find members that ended by themselves: between faults all of them should run.

        Args:
            expected: names of members that a fault has ended.
        """
        for number in self._cluster.numbers:
            member = self._cluster.members[number]
            if not member.running and member.process is not None and member.name not in expected:
                text = f"{member.name} ended with {member.process.returncode}"
                self.ended.append(Anomaly(ENDED, text, time=self._log.now()))
                self._cluster.start(number, wait=False)


def _describe(record: records.Fault, injection: Injection) -> None:
    record.targets = list(injection.targets)
    record.detail = injection.detail


def _lacks_root_password(error: grpc.RpcError) -> bool:
    """Return whether a program has enabled authentication with a password that we lack."""
    return needs_login(error) or error.details() == errors.AUTH_FAILED.message
