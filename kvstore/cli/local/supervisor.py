"""Runs the cluster of ``kvstore local``: starts it, reports what happens to it, and stops it.

A member that ends stays down until SIGUSR1 or ``kvstore fault heal`` restarts it, so that people
can try out failures.
"""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from kvstore.cli.local import questions, swap
from kvstore.cli.local.cluster import LocalCluster, signal_all
from kvstore.cli.local.control import Control
from kvstore.cli.local.dashboard import LocalDashboard
from kvstore.cli.local.errors import Damaged, LocalError
from kvstore.cli.local.fact_gathering import POLL_S, diagnose
from kvstore.cli.local.fault_socket import Caller, FaultServer, Request, Response
from kvstore.cli.local.faults import LocalFaults
from kvstore.cli.local.hints import fault_command, repair_command
from kvstore.cli.local.kubernetes import LocalControlPlane
from kvstore.cli.local.logs import Logs
from kvstore.cli.local.member_data import DATABASE, has_data
from kvstore.cli.local.output import Printer, how_it_ended, pid
from kvstore.cli.local.planning.diagnosis import REMOVED
from kvstore.cli.local.repair import repair
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.rescue import rescued
from kvstore.cli.local.startup import start_members
from kvstore.cluster.members import probes
from kvstore.cluster.processes.launch import Member
from kvstore.system.stop_signals import stop_signals

OBSERVE_S: Final = 0.5
"""How often the supervisor records the cluster's progress, and looks for damaged members."""
HEAL_S: Final = 5.0
"""Time allowed for healing faults before the members are stopped."""
STOP_TIMEOUT_S: Final = 10.0
"""Time that a member gets between SIGTERM and SIGKILL."""


class Supervisor:
    """The main thread's loop. Faults run in other threads, while they hold ``cluster.busy``.

    Attributes:
        outlives_members: go on once all members have ended. Without a terminal, and with a full
            disk, only this process can still say why they have.
    """

    def __init__(
        self,
        cluster: LocalCluster,
        printer: Printer,
        control: Control,
        *,
        show_logs: bool,
        shows_faults: bool,
        arguments: Sequence[str],
        dashboard: LocalDashboard | None = None,
        plane: LocalControlPlane | None = None,
    ) -> None:
        self._dashboard = dashboard
        self._plane = plane
        self._cluster = cluster
        self._printer = printer
        self._control = control
        self._members = cluster.members
        self._arguments = arguments
        self.outlives_members = False
        self._problems: dict[str, str] = {}
        self._symptoms: object = None
        """The members' state at the last diagnosis."""
        self._reported_damage: set[str] = set()
        self._reported_error = ""
        self._observe_at = 0.0
        self._observed_mtimes: dict[str, int] = {}
        self._rescue_failed = False
        self._server: FaultServer | None = None
        self._logs = Logs(cluster.members if show_logs else (), printer.line)
        self._faults = LocalFaults(cluster, printer.write if shows_faults else lambda _: None)
        self._skip_graceful_stop = self._restart_requested = False
        self._leader_pid = 0
        self._pids: dict[str, int] = {}
        """Member name -> its last reported pid, or 0 once its exit has been reported."""

    @contextlib.contextmanager
    def running(self, server: FaultServer | None) -> Iterator[None]:
        """Handle signals and requests. At the end, give the members time to stop.

        After a second signal it returns at once. The caller closes the cluster, which kills them.
        """
        self._server = server
        for number in (*stop_signals(), signal.SIGUSR1):
            signal.signal(number, self._on_signal)
        try:
            yield
        except InterruptedError:
            pass  # stopped while members were starting
        finally:
            self._stop()
            if self._cluster.busy.acquire(blocking=False):
                self._cluster.rescue()
                self._cluster.busy.release()

    def _on_signal(self, number: int, _frame: object) -> None:
        if number == signal.SIGUSR1:
            self._restart_requested = True
        else:
            self._skip_graceful_stop, self._cluster.stopping = self._cluster.stopping, True

    def _handle(self, request: Request, caller: Caller) -> Response:
        return self._control.handle(request) or self._faults.handle(request, caller)

    def listen(self) -> None:
        if self._server is not None:
            self._server.serve(self._handle)

    @property
    def confirm(self) -> questions.Confirm | None:
        """A function that asks the user; None without a terminal."""
        ask = partial(questions.confirm, is_cancelled=lambda: self._cluster.stopping)
        return ask if questions.has_terminal() else None

    def bring_up(self, repairs: RepairOptions | None) -> set[str]:
        """Start the members, and return those that serve. The caller holds ``cluster.busy``.

        Raises LocalError, and InterruptedError if the cluster is stopped meanwhile.
        """
        if repairs is None:
            return start_members(self._cluster, self._logs.show_new_lines)
        repair(self._cluster, repairs, self.confirm)
        return {member.name for member in self._members}

    def start(self, repairs: RepairOptions | None) -> list[str]:
        """Like `bring_up`, but return the members' roles, and report on them from now on."""
        cluster = self._cluster
        serving = self.bring_up(repairs)
        cluster.refresh_proxies()
        self._logs.show_new_lines()
        self._new_leaders()  # skip earlier elections: the roles show the current leader
        roles = []
        for number, member in enumerate(self._members):
            self._pids[member.name] = pid(member)
            if member.name not in serving:
                roles.append("starting" if member.running else "ended")
            elif probes.claims_to_lead(cluster, number):
                roles.append("leader")
                self._leader_pid = pid(member)
            else:
                roles.append("follower")
        return roles

    def report_until_stopped(self) -> None:
        while not self._cluster.stopping:
            self.report()
            time.sleep(POLL_S)

    def report(self) -> None:
        """Print what has happened. Raises LocalError only if no member is left.

        Leaving this process kills the members, so no error of its own is a reason to leave.
        """
        try:
            self._report()
        except InterruptedError:
            raise
        except Exception as error:
            has_members = any(member.running for member in self._members)
            if not has_members and isinstance(error, LocalError):
                raise
            text = f"{type(error).__name__}: {error}"
            if not has_members and not self._faults.killed():
                raise LocalError(
                    f"no member is left, and looking after them fails: {text}"
                ) from error
            if text != self._reported_error:
                self._reported_error = text
                self._printer.write(f"The members run on, but looking after them fails: {text}\n")

    def _new_leaders(self) -> dict[int, Member]:
        """Return the winners of the elections since the last call by term, oldest first."""
        pipes = self._cluster.reports
        won = {term: m for m in self._members for term in pipes[m.name].take_terms_won()}
        return {term: won[term] for term in sorted(won)}

    def _report(self) -> None:
        self._logs.show_new_lines()
        elected = self._new_leaders()
        for term, member in elected.items():
            self._faults.timeline.add("election", f"{member.name} was elected in term {term}")
        if self._dashboard and (ended := self._dashboard.report_end()):
            self._printer.write(ended)
        if self._plane and (ended := self._plane.report_ends()):
            self._printer.write(ended)
        if is_due := time.monotonic() > self._observe_at:
            self._observe_at = time.monotonic() + OBSERVE_S
            self._observe()
        if self._cluster.busy.acquire(blocking=False):
            try:
                self._faults.report()
                if self._rescue():
                    self._report_members(is_due)
                if self._restart_requested and not self._rescue_failed:
                    self._restart_requested = False
                    self._restart_ended()
            finally:
                self._cluster.busy.release()
        for member in elected.values():
            if pid(member) != self._leader_pid:
                self._leader_pid = pid(member)
                self._printer.write(f"{member.name} (pid {pid(member)}) leads now.\n")

    def _observe(self) -> None:
        """Record the progress of one member that has made some, so that idling costs nothing."""
        for member in self._members:
            with contextlib.suppress(OSError):
                mtime_ns = (member.data_dir / DATABASE).stat().st_mtime_ns
                if self._observed_mtimes.get(member.name) != mtime_ns and self._cluster.observe(
                    [member]
                ):
                    self._observed_mtimes[member.name] = mtime_ns
                    return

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

    def _diagnose(self, *, always: bool) -> None:
        """Update `_problems`. That reads directories, so it happens only on a sign of damage."""
        cluster = self._cluster
        saved = rescued(self._cluster.directory)
        suspects = [
            (member.name, pid(member), member.running, has_data(member.data_dir))
            for member in self._members
            if (cluster.is_refused(member) if member.running else not _was_only_killed(member))
        ]
        runs_again = any(member.running for member in cluster.named([path.stem for path in saved]))
        symptoms = suspects, saved, self._pids
        if symptoms == self._symptoms and not runs_again and not always:
            return
        self._symptoms = symptoms
        self._problems = {}
        if suspects or saved or always:
            found = diagnose(cluster)
            self._problems = found.problems
            serving = {answer.owner for answer in found.serving}
            with contextlib.suppress(OSError):  # the next diagnosis tries again
                needless = (path for path in saved if path.stem in serving)
                swap.move_aside(needless, swap.new_backup(cluster.directory))

    def _takes_requests(self) -> bool:
        return self._server is not None and self._server.is_reachable()

    def _report_members(self, is_due: bool) -> None:
        """Report members that start, end or are damaged. Raises LocalError if none is left."""
        pids = {member.name: pid(member) if member.running else 0 for member in self._members}
        changed = [
            member for member in self._members if pids[member.name] != self._pids[member.name]
        ]
        if not changed and not is_due:
            return
        if not self._rescue():  # again, for a member that has ended just now
            return
        killed = self._faults.killed()
        self._pids = pids
        has_lost_last = bool(changed) and not any(pids.values())
        self._diagnose(always=has_lost_last and not killed and not self._problems)
        is_reachable = self._takes_requests()
        awaits_user = killed or (is_reachable and (self._problems or self.outlives_members))
        goes_on = bool(any(pids.values()) or awaits_user)
        for member in self._members:
            member.removed = not pids[member.name] and self._problems.get(member.name) == REMOVED
        for member in changed:
            self._reported_damage.discard(member.name)
            if pids[member.name]:
                self._printer.write(f"{member.name} runs again (pid {pid(member)})\n")
            elif member.name not in killed and member.name not in self._problems:
                self._printer.write(how_it_ended(self._cluster, member, can_restart=goes_on))
        has_ended = any(not pids[member.name] for member in changed)
        removed = [name for name, problem in self._problems.items() if problem == REMOVED]
        if not any(pids.values()):
            if self._problems and not is_reachable:
                raise Damaged("no member is left, because their directories were changed")
            if not goes_on:
                raise LocalError("no member is left")
        elif has_ended and not self._cluster.majority_may_run(removed):
            self._printer.write(
                "Without a majority, nothing can be written, and read only with --consistency=s.\n"
            )
        hint = f"To replace it:\n  {fault_command(self._cluster.directory)} repair"
        if not is_reachable:
            stop = "Ctrl-C" if os.getsid(0) != os.getpid() else f"`kill {os.getpid()}`"
            command = repair_command(self._arguments)
            hint = f"To replace it, stop the cluster with {stop} and run:\n  {command}"
        for name in sorted(self._problems.keys() - self._reported_damage):
            self._printer.write(f"{name} {self._problems[name]}. {hint}\n")
        self._reported_damage = set(self._problems)

    def _restart_ended(self) -> None:
        self._reported_damage.clear()
        if ended := [member.name for member in self._members if not member.running]:
            try:
                self._cluster.start(*ended, wait=False)
            except LocalError as error:
                self._printer.write(f"Not all members start: {error}\n")
                self._report_members(is_due=True)  # first those that have started
                self._diagnose(always=True)
        self._report_members(is_due=True)
        if self._plane:
            self._printer.write(self._plane.restart_ended())

    def _stop(self) -> None:
        cluster = self._cluster
        cluster.stopping = True
        if self._plane:
            self._plane.close()
        if self._skip_graceful_stop or cluster.disposable:
            return
        signal_all(self._members, signal.SIGCONT)
        if self._dashboard:  # stop it before the members, so that it can delete its probe keys
            self._dashboard.close()
        if cluster.faults:  # heal first: alarms persist, and partitions delay the stop
            healing = threading.Thread(target=self._faults.heal_at_exit, daemon=True)
            healing.start()
            self._wait(healing.is_alive, HEAL_S)
            if any(fault.name == "nospace" for fault in cluster.faults):
                self._printer.write("NOSPACE stays. After the next start: kvstore alarm disarm\n")
        has_served = bool(self._pids)
        if has_served and any(each.reaches_quorum for each in cluster.observe(self._members)):
            cluster.record.note_stop()
        signal_all(self._members, signal.SIGTERM)
        self._wait(
            lambda: cluster.busy.locked() or any(member.running for member in self._members),
            STOP_TIMEOUT_S,
        )
        self._logs.show_new_lines()

    def _wait(self, pending: Callable[[], bool], timeout_s: float) -> None:
        give_up_at = time.monotonic() + timeout_s
        while pending() and not self._skip_graceful_stop and time.monotonic() < give_up_at:
            self._logs.show_new_lines()
            time.sleep(POLL_S)


def _was_only_killed(member: Member) -> bool:
    is_killed = member.process is not None and member.process.returncode == -signal.SIGKILL
    return is_killed and has_data(member.data_dir)
