"""Puts a local cluster together from the options, and runs it in this process."""

import argparse
import os
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path

from kvstore.cli.local import (
    directory,
    git,
    lookup,
    repair_options,
    restore,
    scripting,
)
from kvstore.cli.local.causes import space_shortage
from kvstore.cli.local.cluster import LocalCluster, check_log_is_inside
from kvstore.cli.local.control import Control
from kvstore.cli.local.dashboard import LocalDashboard
from kvstore.cli.local.description import Description
from kvstore.cli.local.errors import Damaged, LocalError, Locked, WritesMissing
from kvstore.cli.local.fault_socket import FaultServer
from kvstore.cli.local.filling import Filling
from kvstore.cli.local.hints import fault_command, plain_start, repair_command, stop_command
from kvstore.cli.local.kubernetes import LocalControlPlane
from kvstore.cli.local.launcher import DETACHED_LOG, Launcher
from kvstore.cli.local.layout import client_hosts
from kvstore.cli.local.options_file import (
    OPTIONS_FILE,
    is_locked,
    locked,
    read_options,
    require_same_options,
    write_options,
)
from kvstore.cli.local.output import Printer, alarm_notice, first_steps, member_table
from kvstore.cli.local.ports import check_ports, member_name, reserve_free_ports
from kvstore.cli.local.repair_options import RepairOptions
from kvstore.cli.local.startup import DiagnosingCluster
from kvstore.cli.local.supervisor import Supervisor
from kvstore.cluster.base_port import client_ports
from kvstore.cluster.credentials.certs import MAX_YEARS, CertsError, Folder, make_certificates
from kvstore.cluster.credentials.security import ROOT, parse_users
from kvstore.cluster.kubernetes.programs import APISERVER, ControlPlaneError, require
from kvstore.cluster.processes.environment import child_environment
from kvstore.cluster.processes.launch import NotInTime
from kvstore.cluster.processes.scratch import scratch_directory
from kvstore.server.flags.table import BY_ENV


def run(options: argparse.Namespace, arguments: Sequence[str], launcher: Launcher | None) -> int:
    """Run a cluster until it is stopped, and return the exit code."""
    cluster_run = _Run(options, arguments, launcher)
    try:
        with cluster_run.stack:
            has_run = cluster_run.run()
    except (CertsError, ControlPlaneError, LocalError, NotInTime, OSError) as error:
        advice = ""
        if isinstance(error, Damaged) and not options.ephemeral:
            words = plain_start(arguments) if options.restore else arguments
            command = repair_command(words, agrees=isinstance(error, WritesMissing))
            advice = f".\nTo go on with the newest data:\n  {command}"
        elif isinstance(error, OSError):
            advice = directory.advice_for(error, cluster_run.data_dir)
        sys.stderr.write(f"kvstore local: {error}{advice}\n")
        return 1
    if has_run and not options.command:
        kept = f"data and logs are in {cluster_run.data_dir}"
        again = "same command without --restore" if options.restore else "same command"
        cluster_run.say(
            f"\nStopped; {'nothing is kept' if options.ephemeral else kept}."
            f" The {again} starts the cluster again.\n"
        )
    return 0


class _Run:
    """One run. Closing `stack` kills whatever still runs, and releases the directory."""

    def __init__(
        self, options: argparse.Namespace, arguments: Sequence[str], launcher: Launcher | None
    ) -> None:
        self._options = options
        self._arguments = arguments
        self._launcher = launcher
        self._printer = Printer(sys.stdout, len(member_name(options.size - 1)), os.environ)
        self.say = self._printer.write
        self.stack = ExitStack()
        default = lookup.project_folder() / lookup.defaults_for(options)[0]
        self.data_dir: Path = options.data_dir or default
        self._base_port: int = options.base_port
        self._lock_file: os.stat_result | None = None
        self._is_new = self._has_lost_options = False
        self._is_filled = False
        self._only_resets = options.reset and launcher is None

    def run(self) -> bool:
        """Run the cluster. Return False if it runs already, or was only to be reset."""
        options = self._options
        repairs = self._repair_options() if options.repair else None
        if options.kubernetes:
            require(APISERVER)
        if options.ephemeral and not options.detach:
            self.data_dir = self.stack.enter_context(scratch_directory("kvstore-"))
        filling = Filling(options, self.data_dir)
        filling.check_new(only_resets=self._only_resets)
        if running := self._lock():
            self._use_running(running)
            return False
        if options.ephemeral and options.detach:
            directory.require_only_ephemeral_data(self.data_dir)
            directory.clear_ephemeral(self.data_dir)
            self.stack.callback(self._clear_if_present)
        self._prepare_directory()
        withheld = os.environ.keys() - child_environment().keys()
        if ignored := ", ".join(sorted(name for name in withheld if name in BY_ENV)):
            self.say(f"The members ignore {ignored}: they inherit only settings that tune.\n")
        self._supervise(repairs, filling)
        return not self._only_resets

    def _repair_options(self) -> RepairOptions | None:
        """Check that there is something to repair, before anything is created."""
        if self._options.ephemeral:
            self.say("An ephemeral cluster begins empty, so there is nothing to repair.\n")
            return None
        if lookup.request(self.data_dir, None):
            raise LocalError(
                f"the cluster in {self.data_dir} is running. To repair it:\n"
                f"  {fault_command(self.data_dir)} repair"
            )
        directory.require_cluster(self.data_dir)
        return repair_options.from_arguments(self._options)

    # The directory and the ports.

    def _lock(self) -> Description | None:
        """Lock the data directory, or return the cluster that runs there."""
        if self._base_port and not self.data_dir.exists():  # a refused start creates nothing
            try:
                self._check_ports(has_data=False)
            except LocalError:
                if not self.data_dir.exists():  # or else a start beside ours has taken them
                    raise
        give_up_at = time.monotonic() + lookup.SILENCE_S
        while True:
            try:
                self._lock_file = self.stack.enter_context(locked(self.data_dir))
            except Locked:
                if running := lookup.describe(
                    self.data_dir, awaits_start=self._options.detach or self._only_resets
                ):
                    return running
                if time.monotonic() > give_up_at:
                    raise
                time.sleep(lookup.POLL_S)
            else:
                return None

    def _use_running(self, running: Description) -> None:
        """Hand a cluster that serves already to ``--detach``. Raises LocalError otherwise."""
        options = self._options
        if not options.detach:
            raise LocalError(self._already_running(running))
        self._base_port = self._base_port or running.ports[0]
        scripting.require_options(running, self._abilities(), self.data_dir)
        if (options.reset or options.restore) and not scripting.change_running(
            options, self.data_dir
        ):
            raise LocalError("the cluster has just been stopped")
        checked = lookup.request(self.data_dir, "check")
        self.say(checked.output if checked else "")
        if checked is None or checked.error:
            raise LocalError(checked.error if checked else "the cluster has just been stopped")
        self.say(f"The cluster in {running.data_dir} serves already, at {_urls(running)}.\n")
        self._is_filled = bool(options.reset or options.restore)
        self.say(self._notes())
        assert self._launcher is not None
        self._launcher.detach(None)
        self._launcher.announce(running)

    def _already_running(self, running: Description) -> str:
        data_dir = Path(running.data_dir)
        shown = self.data_dir if data_dir == self.data_dir.absolute() else data_dir
        return (
            f"the cluster in {data_dir} is running already, as process {running.pid}, at"
            f" {_urls(running)}. A second one needs its own ports and data, as with"
            f" --ephemeral --base-port 0. To stop the first:\n  {stop_command(shown)}"
        )

    def _prepare_directory(self) -> None:
        """Choose the ports, and check that they are free and that the data fits them."""
        options = self._options
        data_dir = self.data_dir
        stored = read_options(data_dir)
        if not self._base_port:
            self._base_port = stored.get("base_port") or directory.base_port_of_members(data_dir)
        if not self._base_port:
            self._base_port = reserve_free_ports(options.size, options.client_address, self.stack)
        # Report mismatched options first: freeing the ports would not help.
        if not options.restore:
            require_same_options(data_dir, self._stored_options())
        self._is_new = not directory.has_member_data(data_dir) and not options.restore
        self._has_lost_options = not stored and not self._is_new and not options.restore
        if self._has_lost_options:
            directory.require_same_layout(data_dir, self._ports, options.tls)
        git.ignore_directory(data_dir)
        self._check_ports(has_data=(bool(stored) or not self._is_new) and not options.restore)
        if not stored and self._is_new:
            write_options(data_dir, self._stored_options())

    @property
    def _ports(self) -> list[int]:
        try:
            return client_ports(self._options.size, self._base_port)
        except ValueError as error:
            raise LocalError(str(error)) from None

    def _check_ports(self, *, has_data: bool) -> None:
        try:
            check_ports(self._ports, has_data=has_data, client_address=self._options.client_address)
        except LocalError:
            if running := lookup.cluster_on(self._ports, but=self.data_dir):
                raise LocalError(self._already_running(running)) from None
            raise

    def _stored_options(self) -> dict[str, object]:
        switches = [name for name in ("tls", "ephemeral") if getattr(self._options, name)]
        sizes = {"size": self._options.size, "base_port": self._base_port}
        return sizes | dict.fromkeys(switches, True)

    def _abilities(self) -> dict[str, object]:
        """Return the options in which a running cluster must agree to stand in for this one."""
        names = ("size", "tls", "kubernetes", "nodes", "faults", "flags", "client_address")
        values = {name: getattr(self._options, name) for name in names}
        return values | {"base_port": self._base_port}

    def _clear_if_present(self) -> None:
        with suppress(LocalError, OSError):  # the user may have removed it
            # After such a removal, a new run may have made the directory again.
            if self._lock_file_is_in_place() or not is_locked(self.data_dir):
                directory.clear_ephemeral(self.data_dir)

    def _lock_file_is_in_place(self) -> bool:
        path = self.data_dir / OPTIONS_FILE
        assert self._lock_file is not None
        return path.exists() and os.path.samestat(self._lock_file, path.stat())

    # The cluster.

    def _supervise(self, repairs: RepairOptions | None, filling: Filling) -> None:
        options = self._options
        stack = self.stack
        folder = Folder(self.data_dir / directory.CERTS_DIR) if options.tls else None
        if folder is not None:
            _make_certificates(folder, options.client_address)
        server = None
        try:
            server = stack.enter_context(FaultServer(self.data_dir))
        except OSError as error:
            if options.detach:
                raise LocalError(f"--stop could not reach this cluster: {error}") from error
            self.say(f"kvstore fault will not reach this cluster: {error}\n")
        cluster = DiagnosingCluster(
            self._ports,
            self.data_dir,
            folder,
            faults=options.faults,
            client_address=options.client_address,
            user_flags=options.flags,
            say=self.say,
        )
        stack.callback(cluster.close)
        cluster.disposable = options.ephemeral
        check_log_is_inside(cluster.members[0])  # several members could never share one log
        dashboard = None
        if not options.no_ui and not self._only_resets:
            dashboard = LocalDashboard(cluster, options.ui_port, faults=server is not None)
            stack.callback(dashboard.close)
        plane = None
        if options.kubernetes and not self._only_resets:
            plane = stack.enter_context(LocalControlPlane(cluster, options.nodes))
        control = Control(cluster, plane, self._abilities())
        supervisor = Supervisor(
            cluster,
            self._printer,
            control,
            show_logs=options.logs,
            shows_faults=not options.command,  # kvstore fault prints them on the same terminal
            arguments=plain_start(self._arguments),
            dashboard=dashboard,
            plane=plane,
        )
        with supervisor.running(server):
            with cluster.busy:
                supervisor.listen()
                has_filled = filling.run(cluster, supervisor, repairs, self._stored_options())
                if self._only_resets:
                    return
                self._is_filled = has_filled
                roles = supervisor.start(None if has_filled else repairs)
                restore.finish(cluster)
                if options.users:
                    cluster.try_login(parse_users(dict(options.users))[ROOT].password)
                self._greet(cluster, control, roles, dashboard, plane)
            supervisor.report()  # a member that did not start must be named before we detach
            control.is_started = True
            supervisor.outlives_members = self._launcher is not None
            if self._launcher and options.detach:
                self._launcher.detach(self.data_dir)
            if self._launcher:
                self._launcher.announce(control.describe())
            supervisor.report_until_stopped()
        if self._only_resets:
            raise LocalError("the reset was stopped. To finish it, run the same command again")

    def _greet(
        self,
        cluster: LocalCluster,
        control: Control,
        roles: Sequence[str],
        dashboard: LocalDashboard | None,
        plane: LocalControlPlane | None,
    ) -> None:
        options = self._options
        # Options that might be wrong must not be stored, or the right ones would be refused.
        if self._has_lost_options and all(member.running for member in cluster.members):
            with suppress(OSError):
                write_options(self.data_dir, self._stored_options())
        try:
            control.dashboard_url = dashboard.start() if dashboard else None
        except OSError as error:
            self.say(f"The dashboard cannot start: {error}\n")
        text = self._origin(cluster) + member_table(cluster, roles)
        if not options.command:
            text += first_steps(cluster, control.describe(), is_detached=options.detach)
        self.say(text if self._is_new else text + alarm_notice(cluster, roles))
        if plane:
            self.say("Starting Kubernetes...\n")
            self.say(plane.start_and_greet())
        lines = [f"Dashboard: {control.dashboard_url}"] if control.dashboard_url else []
        lines += [] if options.logs else [f"Logs: {self.data_dir}/*.log"]
        if options.detach:
            lines += [
                f"The cluster runs in the background, and reports to {DETACHED_LOG}. To stop it:",
                f"  {stop_command(self.data_dir)}",
            ]
        elif not options.command:
            lines += ["Ctrl-C stops the cluster."]
        self.say("".join(f"{line}\n" for line in lines))

    def _notes(self) -> str:
        """Name the options that an existing cluster has not taken up."""
        options = self._options
        is_skipped = (getattr(options, "import") or options.users) and not self._is_filled
        skipped = (
            "Only a new cluster gets the imported keys and the users, unless you add --reset.\n"
        )
        return f"{options.note}{skipped if is_skipped else ''}"

    def _origin(self, cluster: LocalCluster) -> str:
        """Say which data the cluster has, because a start in another folder looks the same."""
        location = self.data_dir.absolute()
        if self._options.ephemeral:
            return f"New cluster in {location}, whose data is deleted when it stops.\n"
        text = f"New cluster in {location}.\n"
        if not self._is_new:
            revision = cluster.record.last_seen.revision  # 0 if no member has answered in time
            progress = f", at revision {revision}" if revision else ""
            text = f"Resumed the cluster in {location}{progress}.\n"
        text += self._notes()
        if self._options.data_dir is None:
            name = "local" if self._options.tls else "tls"
            if directory.has_member_data(sibling := self.data_dir.with_name(name)):
                text += f"The cluster in {sibling} has its own keys, because it differs in --tls.\n"
            for other in [path for path in directory.clusters_above() if path != location][:1]:
                text += f"A parent folder has another cluster, with its own keys: {other}\n"
        if shortage := space_shortage(self.data_dir):
            text += f"{shortage}\n"
        return text + git.exposure_warning(self.data_dir)


def _urls(cluster: Description) -> str:
    return ",".join(cluster.addresses.urls)


def _make_certificates(folder: Folder, client_address: str) -> None:
    """Make the missing certificates. If they lack a host, the same authority issues them again."""
    old_hosts = folder.hosts()
    hosts = list(dict.fromkeys([*old_hosts, *client_hosts(client_address)]))
    lacks_host = 0 < len(old_hosts) < len(hosts)
    make_certificates(folder, hosts, [ROOT], datetime.now(UTC), years=MAX_YEARS, force=lacks_host)
