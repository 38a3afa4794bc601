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

from kvstore.cli.local_cluster.cluster import SERVED_FILE, LocalCluster, has_data
from kvstore.cli.local_cluster.dashboard import LocalDashboard
from kvstore.cli.local_cluster.fault_socket import FaultServer
from kvstore.cli.local_cluster.faults import LocalFaults
from kvstore.cli.local_cluster.kubernetes import LocalControlPlane
from kvstore.cli.local_cluster.logs import Logs
from kvstore.cli.local_cluster.output import Printer, greeting, how_it_ended, log_tail, pid
from kvstore.system.stop_signals import stop_signals
from kvstore.testing.launch.processes import Member, MemberEnded
from kvstore.testing.members import probes

POLL_S: Final = 0.05
START_TIMEOUT_S: Final = 60.0
"""Longest wait until the cluster serves, seconds. A restart may have to replay a long log."""
MINORITY_S: Final = 10.0
"""The same once most of the members have ended: the others may still be all that are left."""
HEAL_S: Final = 5.0
"""Time for healing faults before the members are stopped, seconds."""
STOP_TIMEOUT_S: Final = 10.0
"""Time that a member gets between SIGTERM and SIGKILL, seconds."""


class StartFailed(Exception):
    """The cluster did not start, or has ended; the text says why."""


class Supervisor:
    """The main thread's loop. Faults run in other threads, while they hold ``cluster.busy``."""

    def __init__(
        self,
        cluster: LocalCluster,
        printer: Printer,
        *,
        show_logs: bool,
        dashboard: LocalDashboard | None = None,
        plane: LocalControlPlane | None = None,
    ) -> None:
        self._dashboard, self._plane = dashboard, plane
        self._cluster, self._printer = cluster, printer
        self._members = cluster.members
        self._show_logs = show_logs
        self._logs = Logs(cluster.members, printer.line if show_logs else None)
        self._faults = LocalFaults(cluster, printer.write)
        self._hurry = self._start_again = False
        self._leader_pid = 0
        self._pids: dict[str, int] = {}
        """Each member's process as last reported; 0 once its end was reported."""

    def run(self, server: FaultServer | None) -> None:
        """Run until one of `stop_signals` comes, then give the members time to stop.

        After a second signal it returns at once. The caller closes the cluster, which kills them.

        Raises:
            StartFailed: the cluster did not start, or no member is left.
        """
        for number in (*stop_signals(), signal.SIGUSR1):
            signal.signal(number, self._on_signal)
        try:
            with self._cluster.busy:
                if server is not None:
                    server.serve(self._faults.answer)
                self._start()
            while not self._cluster.stopping:
                self._report()
                time.sleep(POLL_S)
        except InterruptedError:
            pass  # stopped while members were starting
        finally:
            self._stop()

    def _on_signal(self, number: int, _frame: object) -> None:
        if number == signal.SIGUSR1:
            self._start_again = True
        else:
            self._hurry, self._cluster.stopping = self._cluster.stopping, True

    def _start(self) -> None:
        cluster = self._cluster
        cluster.start(wait=False)
        serving = self._wait_serving()
        (cluster.directory / SERVED_FILE).touch()
        if cluster.calls is not None:
            cluster.calls.refresh()  # or it might refuse the user's first connection
        self._logs.read()  # the table supersedes the elections so far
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

    def _wait_serving(self) -> set[int]:
        """Wait until each member serves or has ended; return those that serve."""
        give_up_at = time.monotonic() + START_TIMEOUT_S
        serving: set[int] = set()
        while time.monotonic() < give_up_at:
            starting = [i for i, m in enumerate(self._members) if m.running and i not in serving]
            if not starting:
                break
            for number in starting:
                with contextlib.suppress(MemberEnded):
                    if probes.serves(self._cluster, number):
                        serving.add(number)
                self._logs.read()
                if self._cluster.stopping:
                    raise InterruptedError
            if not self._majority():
                give_up_at = min(give_up_at, time.monotonic() + MINORITY_S)
            time.sleep(POLL_S)
        if not serving:
            raise StartFailed(self._why_not())
        return serving

    def _why_not(self) -> str:
        ended = [member for member in self._members if not member.running]
        for member in sorted(ended, key=self._cluster.was_removed):
            return f"{member.name} ended before it served{log_tail(self._cluster, member)}"
        return f"the cluster is not ready after {START_TIMEOUT_S:.0f} s"

    def _majority(self) -> bool:
        """Return whether most of the members that were not removed are running."""
        removed = sum(map(self._cluster.was_removed, self._members))
        running = sum(member.running for member in self._members)
        return 2 * running > len(self._members) - removed

    def _report(self) -> None:
        elected = self._logs.read()
        if self._dashboard and (ended := self._dashboard.report_end()):
            self._printer.write(ended)
        if self._plane and (ended := self._plane.report_ends()):
            self._printer.write(ended)
        if self._cluster.busy.acquire(blocking=False):
            try:
                self._faults.report()
                self._report_members()
                if self._start_again:
                    self._start_again = False
                    self._restart_ended()
            finally:
                self._cluster.busy.release()
        for member in elected:
            if pid(member) != self._leader_pid:
                self._leader_pid = pid(member)
                self._printer.write(f"{member.name} (pid {pid(member)}) leads now.\n")

    def _report_members(self) -> None:
        """Report members that have started or ended. Raises StartFailed if none is left."""
        cluster, killed = self._cluster, self._faults.killed()
        ended = False
        for member in self._members:
            now = pid(member) if member.running else 0
            if now == self._pids[member.name]:
                continue
            self._pids[member.name] = now
            if now:
                self._printer.write(f"{member.name} runs again (pid {now})\n")
                continue
            ended = True
            member.removed = cluster.was_removed(member) or not has_data(member)
            if member.name not in killed:
                self._printer.write(how_it_ended(cluster, member))
        if not killed and not any(self._pids.values()):
            raise StartFailed("no member is left")
        if ended and any(self._pids.values()) and not self._majority():
            self._printer.write(
                "Without a majority, nothing can be written, and read only with --consistency=s.\n"
            )

    def _restart_ended(self) -> None:
        for number, member in enumerate(self._members):
            if member.running:
                continue
            if self._cluster.was_removed(member) and has_data(member):
                self._printer.write(how_it_ended(self._cluster, member))
            else:
                self._cluster.start(number, wait=False)
                self._pids[member.name] = pid(member)
                self._printer.write(f"{member.name} runs again (pid {pid(member)})\n")
        if self._plane:
            self._printer.write(self._plane.restart_ended())

    def _stop(self) -> None:
        cluster = self._cluster
        cluster.stopping = True
        if self._plane:
            self._plane.close()
        if self._hurry:
            return
        for member in self._members:
            _signal(member, signal.SIGCONT)
        if self._dashboard:  # while it can still delete its probe's keys
            self._dashboard.close()
        if cluster.faults:  # an alarm would outlive this run, and cuts would delay the stop
            healing = threading.Thread(target=self._faults.heal_at_exit, daemon=True)
            healing.start()
            self._wait(healing.is_alive, HEAL_S)
            if any(fault.name == "nospace" for fault in cluster.faults):
                self._printer.write("NOSPACE stays. After the next start: kvstore alarm disarm\n")
        for member in self._members:
            _signal(member, signal.SIGTERM)
        self._wait(
            lambda: cluster.busy.locked() or any(member.running for member in self._members),
            STOP_TIMEOUT_S,
        )
        self._logs.read()

    def _wait(self, pending: Callable[[], bool], timeout_s: float) -> None:
        give_up_at = time.monotonic() + timeout_s
        while pending() and not self._hurry and time.monotonic() < give_up_at:
            self._logs.read()
            time.sleep(POLL_S)


def _signal(member: Member, number: signal.Signals) -> None:
    with contextlib.suppress(RuntimeError):  # it is not running
        member.signal(number)
