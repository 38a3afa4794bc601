"""Runs the cluster of ``kvstore local``: starts it, reports what happens to it, and stops it.

A member that ends stays down until SIGUSR1 or ``kvstore fault heal`` restarts it, so that people
can try out failures.
"""

from __future__ import annotations

import contextlib
import signal
import threading
import time
from collections.abc import Callable
from typing import Final

from kvstore.cli.local_cluster.cluster import LocalCluster
from kvstore.cli.local_cluster.dashboard import LocalDashboard
from kvstore.cli.local_cluster.errors import Damaged, LocalError
from kvstore.cli.local_cluster.fault_socket import FaultServer
from kvstore.cli.local_cluster.faults import LocalFaults
from kvstore.cli.local_cluster.kubernetes import LocalControlPlane
from kvstore.cli.local_cluster.logs import Logs
from kvstore.cli.local_cluster.member_data import has_data
from kvstore.cli.local_cluster.output import (
    Printer,
    fault_command,
    greeting,
    how_it_ended,
    pid,
)
from kvstore.cli.local_cluster.repair import repair
from kvstore.cli.local_cluster.rescue import rescued
from kvstore.cli.local_cluster.startup import POLL_S, serves, start_members
from kvstore.system.stop_signals import stop_signals
from kvstore.testing.launch.processes import Member, MemberEnded, NotInTime
from kvstore.testing.members import probes

DIAGNOSE_S: Final = 1.0
"""How often the supervisor looks for damaged members."""
HEAL_S: Final = 5.0
"""Time allowed for healing faults before the members are stopped."""
STOP_TIMEOUT_S: Final = 10.0
"""Time that a member gets between SIGTERM and SIGKILL."""


class Supervisor:
    """The main thread's loop. Faults run in other threads, while they hold ``cluster.busy``."""

    def __init__(
        self,
        cluster: LocalCluster,
        printer: Printer,
        *,
        show_logs: bool,
        repair_command: str,
        dashboard: LocalDashboard | None = None,
        plane: LocalControlPlane | None = None,
    ) -> None:
        self._dashboard, self._plane = dashboard, plane
        self._cluster, self._printer = cluster, printer
        self._members = cluster.members
        self._show_logs, self._repair_command = show_logs, repair_command
        self._reported_damage: set[str] = set()
        self._diagnose_at = 0.0
        self._rescue_failed = False
        self._server: FaultServer | None = None
        self._logs = Logs(cluster.members, printer.line if show_logs else None)
        self._faults = LocalFaults(cluster, printer.write)
        self._skip_graceful_stop = self._restart_requested = False
        self._leader_pid = 0
        self._pids: dict[str, int] = {}
        """Member name -> its last reported pid, or 0 once its exit has been reported."""

    def run(self, server: FaultServer | None, *, repairs: bool = False) -> None:
        """Run until one of `stop_signals` comes, then give the members time to stop.

        After a second signal it returns at once. The caller closes the cluster, which kills them.

        Raises:
            LocalError: the cluster did not start, or no member is left.
        """
        self._server = server
        for number in (*stop_signals(), signal.SIGUSR1):
            signal.signal(number, self._on_signal)
        try:
            with self._cluster.busy:
                if server is not None:
                    server.serve(self._faults.handle)
                self._greet(self._start_repaired() if repairs else self._start())
            while not self._cluster.stopping:
                self._report()
                time.sleep(POLL_S)
        except InterruptedError:
            pass  # stopped while members were starting
        finally:
            self._stop()
            if self._cluster.busy.acquire(blocking=False):
                self._cluster.rescue()
                self._cluster.busy.release()
            self._cluster.save_revision()

    def _on_signal(self, number: int, _frame: object) -> None:
        if number == signal.SIGUSR1:
            self._restart_requested = True
        else:
            self._skip_graceful_stop, self._cluster.stopping = self._cluster.stopping, True

    def _start(self) -> set[int]:
        cluster = self._cluster
        was_wiped = cluster.has_served() and not any(has_data(m.data_dir) for m in self._members)
        serving = start_members(cluster, self._logs.read)
        cluster.record_serving(min(serving))
        if was_wiped:
            self._printer.write("No member has any data left, so the cluster begins empty.\n")
        self._printer.write(cluster.lost_writes(min(serving)))
        return serving

    def _start_repaired(self) -> set[int]:
        serving: set[int] = set()
        with contextlib.suppress(Damaged):
            serving = self._start()
        try:
            self._printer.write(repair(self._cluster, serving))
        except (MemberEnded, NotInTime, ValueError) as error:
            raise LocalError(f"the repair failed, and has deleted nothing: {error}") from error
        return set(self._cluster.numbers)

    def _greet(self, serving: set[int]) -> None:
        cluster = self._cluster
        if cluster.calls is not None:
            cluster.calls.refresh()  # or the fault proxy might refuse the first connection
        self._logs.read()  # skip earlier elections: the table shows the current leader
        roles = []
        for number, member in enumerate(self._members):
            self._pids[member.name] = pid(member)
            if number not in serving:
                roles.append("starting" if member.running else "ended")
            elif probes.claims_to_lead(cluster, number):
                roles.append("leader")
                self._leader_pid = pid(member)
            else:
                roles.append("follower")
        logs = "" if self._show_logs else f"Logs: {cluster.directory}/*.log\n"
        ui = f"Dashboard: {self._dashboard.start()}\n" if self._dashboard else ""
        self._printer.write(greeting(cluster, roles))
        if self._plane:
            self._printer.write("Starting Kubernetes...\n")
            self._printer.write(self._plane.start_and_greet())
        self._printer.write(f"{ui}{logs}Ctrl-C stops the cluster.\n")

    def _report(self) -> None:
        elected = self._logs.read()
        if self._dashboard and (ended := self._dashboard.report_end()):
            self._printer.write(ended)
        if self._plane and (ended := self._plane.report_ends()):
            self._printer.write(ended)
        if self._cluster.busy.acquire(blocking=False):
            try:
                self._faults.report()
                if self._rescue():
                    self._report_members()
                    self._diagnose()
                if self._restart_requested and not self._rescue_failed:
                    self._restart_requested = False
                    self._restart_ended()
            finally:
                self._cluster.busy.release()
        for member in elected:
            if pid(member) != self._leader_pid:
                self._leader_pid = pid(member)
                self._printer.write(f"{member.name} (pid {pid(member)}) leads now.\n")

    def _rescue(self) -> bool:
        """Save the files of members that have lost their directory; return False if that fails."""
        try:
            self._cluster.watch_directories()
        except OSError as error:
            if not self._rescue_failed:
                self._printer.write(
                    f"Cannot save the files of a member that has lost its directory: {error}."
                    " Correct that before you stop the cluster, or they are gone.\n"
                )
            self._rescue_failed = True
        else:
            self._rescue_failed = False
        return not self._rescue_failed

    def _diagnose(self) -> None:
        """Report each damaged member once, and archive rescued data if a quorum still serves."""
        if time.monotonic() < self._diagnose_at:
            return
        cluster = self._cluster
        active = (number for number, member in enumerate(self._members) if member.active)
        if rescued(cluster.directory) and cluster.majority_runs():
            serving = next((number for number in active if serves(cluster, number)), None)
            if serving is not None:
                with contextlib.suppress(OSError):  # the next search tries again
                    cluster.record_serving(serving)
        hint = f"To replace it:\n  {fault_command(cluster)} repair"
        if not self._takes_requests():
            hint = f"To replace it, stop the cluster with Ctrl-C and run:\n  {self._repair_command}"
        damage = {member.name: why for member in self._members if (why := cluster.damage(member))}
        for name in sorted(damage.keys() - self._reported_damage):
            self._printer.write(f"{name} {damage[name]}. {hint}\n")
        self._reported_damage = set(damage)
        self._diagnose_at = time.monotonic() + DIAGNOSE_S

    def _takes_requests(self) -> bool:
        return self._server is not None and self._server.is_reachable()

    def _report_members(self) -> None:
        """Report members that have started or ended. Raises LocalError if none is left."""
        cluster, killed = self._cluster, self._faults.killed()
        ended = False
        for member in self._members:
            current_pid = pid(member) if member.running else 0
            if current_pid == self._pids[member.name]:
                continue
            self._pids[member.name] = current_pid
            self._reported_damage.discard(member.name)
            if current_pid:
                self._printer.write(f"{member.name} runs again (pid {current_pid})\n")
                continue
            ended = True
            member.removed = cluster.was_removed(member)
            if member.name not in killed and not cluster.damage(member):
                self._printer.write(how_it_ended(member))
        if not any(self._pids.values()):
            is_damaged = any(map(cluster.damage, self._members))
            if is_damaged and not self._takes_requests():
                raise Damaged("no member is left, because their directories were changed")
            if not is_damaged and not killed:
                raise LocalError("no member is left")
        elif ended and not cluster.majority_runs():
            self._printer.write(
                "Without a majority, nothing can be written, and read only with --consistency=s.\n"
            )

    def _restart_ended(self) -> None:
        cluster = self._cluster
        self._reported_damage.clear()
        for number, member in enumerate(self._members):
            if not member.running and cluster.may_restart(member):
                cluster.start(number, wait=False)
                self._pids[member.name] = pid(member)
                self._printer.write(f"{member.name} runs again (pid {pid(member)})\n")
        if self._plane:
            self._printer.write(self._plane.restart_ended())

    def _stop(self) -> None:
        cluster = self._cluster
        cluster.stopping = True
        if self._plane:
            self._plane.close()
        if self._skip_graceful_stop:
            return
        for member in self._members:
            _signal(member, signal.SIGCONT)
        if self._dashboard:  # stop it before the members, so that it can delete its probe keys
            self._dashboard.close()
        if cluster.faults:  # heal first: alarms persist, and partitions delay the stop
            healing = threading.Thread(target=self._faults.heal_at_exit, daemon=True)
            healing.start()
            self._wait(healing.is_alive, HEAL_S)
            if any(fault.name == "nospace" for fault in cluster.faults):
                self._printer.write("NOSPACE stays. After the next start: kvstore alarm disarm\n")
        if self._pids:  # the cluster has served
            cluster.note_revision([m for m in self._members if not cluster.is_refused(m)])
        for member in self._members:
            _signal(member, signal.SIGTERM)
        self._wait(
            lambda: cluster.busy.locked() or any(member.running for member in self._members),
            STOP_TIMEOUT_S,
        )
        self._logs.read()

    def _wait(self, pending: Callable[[], bool], timeout_s: float) -> None:
        give_up_at = time.monotonic() + timeout_s
        while pending() and not self._skip_graceful_stop and time.monotonic() < give_up_at:
            self._logs.read()
            time.sleep(POLL_S)


def _signal(member: Member, number: signal.Signals) -> None:
    with contextlib.suppress(RuntimeError):  # it is not running
        member.signal(number)
