"""The `Cluster` of ``kvstore local``, whose data outlives it and may be damaged by its user."""

import contextlib
import os
import shlex
import signal
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from kvstore.cli.local import causes, swap
from kvstore.cli.local.answers import ask
from kvstore.cli.local.errors import LocalError
from kvstore.cli.local.git import ignore_directory
from kvstore.cli.local.layout import LocalLayout
from kvstore.cli.local.logs import log_size
from kvstore.cli.local.member_data import (
    IDENTITY,
    OVERWRITTEN,
    has_data,
    lacks_entry,
    segments,
)
from kvstore.cli.local.member_reports import ReportPipe
from kvstore.cli.local.planning.facts import Answer, LastSeen, MemberList, is_quorum
from kvstore.cli.local.ports import HOST
from kvstore.cli.local.record import Record
from kvstore.cli.local.rescue import OpenFiles, rescued
from kvstore.client import Client, ClientError
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.credentials.certs import Folder
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.faults.signals import kill_together
from kvstore.cluster.processes.launch import Member, NotInTime, free_ports, wait_until
from kvstore.cluster.proxies.links.proxy import Links
from kvstore.pb import rpc_pb2
from kvstore.server.main.reports import Status
from kvstore.system.ports import has_listener

PEER_PORT_TIMEOUT_S: Final = 20.0
"""How long to wait for a member to open its peer port, which it does after loading its data."""
OBSERVE_TIMEOUT_S: Final = 0.5
REMOVAL_S: Final = 1.0
"""How long a rescue waits for a running ``rm -r``, which could delete the rescued files too."""


def check_log_is_inside(member: Member) -> None:
    """Raise LocalError if a member's log may be in ``ETCD_WAL_DIR``, which applied up to 0.6.0.

    The user has to copy the log, because the variable may now name a real server's log.
    """
    wal_dir = os.environ.get("ETCD_WAL_DIR")
    root = member.data_dir / "member"
    if wal_dir and has_data(member.data_dir) and not segments(member.data_dir):
        copy = shlex.join(["cp", "-R", wal_dir, str(root / "wal")])
        raise LocalError(
            f"{member.name} has data but no log, and members ignore ETCD_WAL_DIR. If its log is"
            f" there, run `{copy}`. Otherwise, unset the variable"
        )


class LocalCluster(Cluster):
    """Members on fixed client ports. With `faults`, proxies stand in front of all ports.

    Attributes:
        busy: held while members are being stopped or started on purpose.
        client_address: where clients reach the members, besides on 127.0.0.1.
        folder: the certificates, with TLS.
        login: root's NAME:PASSWORD, if `try_login` has found that it works.
        reports: by its name, what each member says about itself.
        say: prints for the user, also on the terminal of a ``kvstore fault`` that is under way.
        stopping: once it is set, no member starts.
        user_flags: the words of ``--flags``.
    """

    def __init__(
        self,
        ports: Sequence[int],
        directory: Path,
        folder: Folder | None,
        *,
        faults: bool,
        client_address: str = HOST,
        user_flags: Sequence[str] = (),
        say: Callable[[str], None] = print,
    ) -> None:
        self._new_layout = partial(LocalLayout, ports, folder)
        super().__init__(
            len(ports),
            directory,
            flags=[*(folder.server_flags() if folder else ()), *user_flags],
            links=faults,
            call_faults=faults,
            tls="mutual" if folder else False,
        )
        self.sets_no_proxy = False  # the greeting tells the user how to set no_proxy instead
        self.folder = folder
        self.client_address = client_address
        self.user_flags = user_flags
        self.busy = threading.Lock()
        self.stopping = False
        self.say = say
        self.login = ""
        self._is_hidden = False
        self.record = Record(directory)
        self.reports = {member.name: ReportPipe(member) for member in self.members}
        self._working_dir = Path.cwd() if not directory.is_absolute() else None
        self._log_start_offsets: dict[str, int] = {}
        self._open_files = {member.name: OpenFiles(member.data_dir) for member in self.members}
        self._watched: set[str] = set()
        self._unsaved: set[str] = set()
        self._found_in_log: dict[str, int] = {}
        """Member name -> a committed index that its log had when its files were last touched."""
        self._extra_flags: Sequence[str] = ()
        for member in self.members:
            member.environment["PYTHONPATH"] = os.pathsep.join(sys.path)
        if self.calls is not None and client_address != HOST:
            self.calls.listen_also_on(client_address)

    def client_url(self, member: Member) -> str:
        """Return the URL that a member advertises to clients."""
        return f"{self.layout.scheme}://{member.endpoint.replace(HOST, self.client_address)}"

    def listen_urls(self, member: Member) -> list[str]:
        """Return the client URLs on which a member's own process listens, loopback first."""
        is_exposed = self.client_address != HOST and self.calls is None and not self._is_hidden
        loopback = f"{self.layout.scheme}://{member.own_endpoint}"
        return [loopback, self.client_url(member)] if is_exposed else [loopback]

    def named(self, names: Collection[str]) -> list[Member]:
        return [member for member in self.members if member.name in names]

    def command(self, number: int) -> list[str]:
        """Return a member's full command line. If a flag is repeated, the last one wins."""
        member = self.members[number]
        command = super().command(number)
        if self.client_address != HOST:
            command.append(f"--advertise-client-urls={self.client_url(member)}")
            command.append(f"--listen-client-urls={','.join(self.listen_urls(member))}")
        return [*command, *self._extra_flags]

    def try_login(self, password: str) -> None:
        """Use a password for root from now on, unless the cluster refuses it or needs none."""
        self.login = self.root_password = ""
        urls = [self.listen_urls(member)[0] for member in self.members if member.active]
        if password and urls:
            request = rpc_pb2.AuthenticateRequest(name=ROOT, password=password)
            with contextlib.suppress(ClientError), Client(urls, tls=self.tls) as client:
                client.call("Auth/Authenticate", request)
                self.root_password = password
                self.login = f"{ROOT}:{password}"

    # Processes.

    @contextlib.contextmanager
    def hidden(self) -> Iterator[None]:
        """Let members start on client ports that no program knows, and stop them at the end.

        After an error they stay hidden, for the caller to stop.
        """
        places = [member.place for member in self.members]
        taken = {port for place in places for port in (place.client_port, place.peer_port)}
        free = [port for port in free_ports(len(taken) + len(places)) if port not in taken]
        for member, port in zip(self.members, free, strict=False):
            member.place = member.place._replace(client_port=port)
        self._is_hidden = True
        yield
        if any(answer.reaches_quorum for answer in self.observe(self.members)):
            self.record.note_stop()
        self.release(self.members)  # they have no clients, and a graceful stop takes seconds
        for member, place in zip(self.members, places, strict=True):
            member.place = place
        self._is_hidden = False

    def launch_all(self, members: Sequence[Member], listed: MemberList) -> None:
        """Start members. Those without a log join `listed`, or found a cluster if it is empty."""
        joining = [member for member in members if listed and _lacks_log(member)]
        for member in members:
            if member not in joining:
                self.launch(member)
        for member in joining:
            peers = [peer for peer in self.members if peer not in joining]
            with contextlib.suppress(NotInTime):
                wait_until(partial(self._can_ask, peers), PEER_PORT_TIMEOUT_S, "a peer listens")
            self.launch(member, listed)

    def launch(self, member: Member, listed: MemberList = (), flags: Sequence[str] = ()) -> None:
        """Start a member's process, with `flags` for this start only."""
        self.raise_if_stopping()
        member.joins = ",".join(
            f"{member.name if member.peer_url in info.peer_urls else f'{info.id:x}'}={url}"
            for info in listed
            for url in info.peer_urls
        )
        member.removed = False
        self._found_in_log.pop(member.name, None)
        self._log_start_offsets[member.name] = log_size(member)
        self._extra_flags = flags
        try:
            with self.reports[member.name].passed_on():
                super().start(member.name, wait=False)
        finally:
            self._extra_flags = ()

    def _can_ask(self, peers: Sequence[Member]) -> bool:
        self.raise_if_stopping()
        running = [member for member in peers if member.running]
        return not running or any(has_listener(HOST, m.place.peer_port) for m in running)

    def raise_if_stopping(self) -> None:
        if self.stopping:
            raise InterruptedError("the cluster is stopping")

    def refresh_proxies(self) -> None:
        """Tell the proxies that members have started, or they might refuse the next connection."""
        if isinstance(self.links, Links):
            self.links.refresh()
        if self.calls is not None:
            self.calls.refresh()

    def is_refused(self, member: Member) -> bool:
        """Return whether a member has reported that peers refuse it, since it last had a leader."""
        return self.reports[member.name].status is Status.REFUSED

    def cause(self, member: Member) -> str:
        """Return why a member has ended or waits, as indented lines; "" if somebody stopped it."""
        log_offset = self._log_start_offsets.get(member.name, 0)
        return causes.explain(member, self.reports[member.name].latest, log_offset)

    def majority_may_run(self, removed: Collection[str] = ()) -> bool:
        """Return False if the local members that are down leave no quorum.

        Args:
            removed: the names of members that have left the cluster since it was last seen.
        """
        gone = {member.peer_url for member in self.named(removed)}
        down = {member.peer_url for member in self.members if not member.running}
        members = tuple(i for i in self.record.last_seen.members if gone.isdisjoint(i.peer_urls))
        return is_quorum((info.id for info in members if down.isdisjoint(info.peer_urls)), members)

    def observe(self, members: Iterable[Member]) -> list[Answer]:
        """Record how far members have come. Their files may say less once they are replaced."""
        in_step = [member for member in members if member.active and not self.is_refused(member)]
        answers = [each for m in in_step if (each := ask(m, self.folder, OBSERVE_TIMEOUT_S))]
        for answer in answers:
            self.record.advance(answer)
        for member in (
            m for m in self.members if m.running and self._open_files[m.name].are_in_place()
        ):
            with contextlib.suppress(OSError):
                os.utime(member.log_path)  # see `is_replaced`; a member may log nothing
        return answers

    # Directories.

    def is_replaced(self, member: Member) -> bool:
        """Return whether a directory may have been copied or moved here since its member ran."""
        if member.running or self._open_files[member.name].are_in_place():
            return False
        with contextlib.suppress(OSError):
            # A member changes these paths only as it starts. `observe` touches its log after that.
            changed_ns = max((member.data_dir / part).stat().st_ctime_ns for part in ("", IDENTITY))
            return changed_ns > member.log_path.stat().st_mtime_ns
        return False

    def require_replaceable(self, members: Sequence[Member]) -> None:
        """Raise LocalError unless the members' directories can move, and their ports are free."""
        swap.require_movable([*(member.data_dir for member in members), *rescued(self.directory)])
        for member in members:
            for port in (
                () if member.running else (member.place.client_port, member.place.peer_port)
            ):
                if has_listener(HOST, port):
                    raise LocalError(f"another program listens on port {port} of {member.name}")

    def release(self, members: Sequence[Member]) -> None:
        """Kill members and close their files, so that their directories can be replaced."""
        self.rescue()
        kill_together(members)
        for member in members:
            self._open_files[member.name].close()
            self._watched.discard(member.name)

    def install(
        self, members: Sequence[Member], restored: Path, backup: Path, seen: LastSeen
    ) -> None:
        """Kill members, and replace the directories of all or none with those in `restored`."""
        swap.assign_identities(members, restored, seen)
        self.release(members)
        swap.commit(restored, backup)
        self.record.set(LastSeen())  # or a late answer could overwrite the new record
        swap.finish(self.directory)
        self.record.reload()

    def _replace_data(self, members: Sequence[Member], restored: Path) -> Path:
        self.require_replaceable(members)
        self.install(members, restored, backup := swap.new_backup(self.directory), LastSeen())
        return backup

    def rescue(self) -> None:
        """Kill the members that have lost their directory, and save their files.

        Raises OSError. The files then stay open, and the next call tries again.
        """
        watched = [m for m in self.members if m.name in self._watched]
        for member in watched:
            self._open_files[member.name].check_if_touched(partial(self._has_lost_entries, member))
            self._check_again_if_crashed(member)
        lost = [member for member in watched if not self._open_files[member.name].refresh()]
        self._unsaved.update(member.name for member in lost if member.running)
        self.observe(lost)
        kill_together(lost)
        if any(self._open_files[member.name].are_deleted() for member in lost):
            time.sleep(REMOVAL_S)
        for member in lost:
            files = self._open_files[member.name]
            # A copy in place can crash the member before this check finds it running.
            if causes.has_failed(member) and files.are_overwritten():
                self._unsaved.add(member.name)
            if member.name in self._unsaved or files.has_lost_entries or files.are_deleted():
                self._restore_working_dir()
                saved = files.save()
                ignore_directory(self.directory)
                for path in (saved, member.data_dir) if files.are_overwritten() else ():
                    with contextlib.suppress(FileNotFoundError):
                        (path / OVERWRITTEN).touch()
                self.record.set(self.record.last_seen)  # its file may be gone or old, too
            files.close()
            self._watched.discard(member.name)
            self._unsaved.discard(member.name)
        if lost:  # the same `rm -r` may have reached other members' directories meanwhile
            self.rescue()

    def _restore_working_dir(self) -> None:
        """Make the working directory again if it was removed, or no relative path would work."""
        try:
            os.getcwd()
        except FileNotFoundError:
            if self._working_dir is not None:
                self._working_dir.mkdir(parents=True, exist_ok=True)
                os.chdir(self._working_dir)
                self.say(
                    f"{self._working_dir} was removed. It is made again, to save the members' files"
                    f" in {self.directory.absolute()}. If you have moved the project, copy"
                    " *.rescued-* from there to the new place, which lacks the latest writes.\n"
                )

    def _has_lost_entries(self, member: Member) -> bool | None:
        """Return whether a member's log lacks what it has committed; None if unknown."""
        if causes.has_failed(member):
            return True  # it cannot be asked, but a change of attributes would not have crashed it
        answer = ask(member, self.folder) if member.active else None
        if answer is None or answer.log is None:
            return None
        self.record.advance(answer)
        time.sleep(REMOVAL_S)  # lets a copy finish, and the member write what it has committed
        if not lacks_entry(member.data_dir, answer.log.committed):
            self._found_in_log[member.name] = answer.log.committed
            return False
        signal_all([member], signal.SIGSTOP)  # a log that grows meanwhile can look damaged
        try:
            return lacks_entry(member.data_dir, answer.log.committed)
        finally:
            signal_all([member], signal.SIGCONT)

    def _check_again_if_crashed(self, member: Member) -> None:
        """Notice a copy that was so slow that it had not reached the log at the first check."""
        if member.name not in self._found_in_log or not causes.has_failed(member):
            return
        time.sleep(REMOVAL_S)
        if lacks_entry(member.data_dir, self._found_in_log.pop(member.name)):
            self._open_files[member.name].has_lost_entries = True

    def watch_directories(self) -> None:
        """Include all running members in `rescue`, and call it."""
        self._watched.update(member.name for member in self.members if member.running)
        self.rescue()

    def close(self) -> None:
        super().close()
        for files in self._open_files.values():
            files.close()
        for pipe in self.reports.values():
            pipe.close()


def signal_all(members: Iterable[Member], number: signal.Signals) -> None:
    for member in members:
        with contextlib.suppress(RuntimeError):  # it is not running
            member.signal(number)


def _lacks_log(member: Member) -> bool:
    with contextlib.suppress(PermissionError):  # the member reports that itself
        return not segments(member.data_dir)
    return False
