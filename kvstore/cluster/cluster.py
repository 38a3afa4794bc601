"""A cluster for tests: real processes on free ports, and the faults that can hit them.

    with Cluster(3, directory) as cluster:
        cluster.start()
        leader = cluster.leader()
        with cluster.partitioned([leader]):      # the leader alone, the others together
            ...                                  # the application under test goes on
        cluster.kill(leader)

Members are numbered from 0. A removed member keeps its number, and an added member gets the next.
All waits have a deadline and raise `NotInTime`; nothing here sleeps for a fixed time.

The proxies of `links` stand between the members, so partitions and slow links need no privileges.
The trade-off: every peer message passes through one more process, which costs throughput. Use
``links=False`` where that matters, or ``network="namespaces"`` if you have root.
"""

import contextlib
import os
import re
import signal
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Literal, Self

import grpc

from kvstore.client import AsyncClient, Client, open_channel
from kvstore.cluster.base import BaseCluster, require_leader
from kvstore.cluster.credentials.admin import Admin
from kvstore.cluster.credentials.security import ROOT, User, parse_users
from kvstore.cluster.faults import lagging, restoring, signals
from kvstore.cluster.faults.injection import FaultMissed, Injection, Injections, Target
from kvstore.cluster.faults.links import LinkFaults
from kvstore.cluster.faults.signals import kill_together
from kvstore.cluster.members import membership, probes
from kvstore.cluster.members.clients import Clients
from kvstore.cluster.members.journal import Journal
from kvstore.cluster.members.layout import Layout
from kvstore.cluster.processes.launch import PROGRAM, START_S, STOP_S, Member, NotInTime, wait_until
from kvstore.cluster.processes.no_proxy import OWN_EXEMPTIONS
from kvstore.cluster.processes.scratch import scratch_directory
from kvstore.cluster.proxies.links.namespaces import Namespaces
from kvstore.cluster.proxies.links.proxy import Links
from kvstore.cluster.proxies.rpcs.own_user import OwnUser
from kvstore.cluster.proxies.rpcs.proxy import CallProxy
from kvstore.pb import rpc_pb2
from kvstore.server.main.readiness import NO_PEERS_VARIABLE
from kvstore.system import needs_posix, silence_grpc_forks
from kvstore.transfer.key_file import KeyFile

silence_grpc_forks()

_SETS_PEER_URLS: Final = re.compile("peer.urls|config.file", re.IGNORECASE)


class Cluster(BaseCluster):
    """A cluster of real processes. Leaving its ``with`` block kills them, but keeps their data.

    A `Target` selects a member by number (from 0), by name (such as "m0") or by role ("leader" or
    "follower"). Methods raise ValueError for an unknown member. Each method that injects a fault
    returns an `Injection`, which you can use to *heal* (end) the fault.

    If the environment names an HTTP proxy, `start` adds this machine to ``no_proxy``, so that
    clients reach the members directly. `close` restores ``no_proxy``, unless another cluster still
    needs the change.

    Attributes:
        tls: the files that a client needs, or None without TLS.
        root_password: the password of the user root. Set it if your test enables authentication
            without the `users` argument. These methods use it to log in: `client`, `async_client`,
            `status`, `snapshot`, `compact_watch`, `expire_lease`, `nospace`, `lag`, and the methods
            that change the membership.
    """

    members: list[Member]
    calls: CallProxy | None
    links: Links | Namespaces | None
    _new_layout: Callable[..., Layout] = Layout

    def __init__(
        self,
        size: int,
        directory: Path,
        *,
        program: Sequence[str] = PROGRAM,
        flags: Sequence[str] = (),
        links: bool = True,
        client_links: bool = False,
        call_faults: bool = False,
        network: Literal["proxies", "namespaces"] = "proxies",
        tls: bool | Literal["mutual"] = False,
        peer_tls: bool = False,
        users: Mapping[str, str | User] | None = None,
        import_file: str | os.PathLike[str] | KeyFile | None = None,
        _own_user: OwnUser | None = None,
        _client_ports: Sequence[int] = (),
    ) -> None:
        """Args:
        size: number of members, 1 to 9.
        directory: holds the members' data and logs. It must not hold an earlier cluster's data.
        program: the command to start; it must accept etcd's flags.
        flags: extra flags for every member. They override the flags that the cluster generates. If
            you pass ``--peer-cert-file`` or ``--peer-auto-tls``, members connect to each other over
            TLS.
        links: put proxies between the members, for `partition`, `cut` and `slow`.
        client_links: put a proxy in front of each member's client port. `endpoints` then lists
            these proxies. Requests that the `Cluster` object itself sends bypass the proxies.
        call_faults: route clients through a proxy that understands etcd's calls. The *faults on
            calls* need this proxy: `lose_answer`, `fail`, `delay`, `silence_watch`,
            `compact_watch`, `cut_watch`, `fail_release` and `expire_tokens`.
        network: "namespaces" gives each member its own address in a network namespace. Faults can
            then hit every link, including the connections from the `Cluster` object to the members.
            Your test process must run as root, and must call
            `kvstore.cluster.proxies.links.unshare.enter` before it creates the cluster. Otherwise,
            the constructor raises NamespaceError (see `kvstore.cluster.proxies.links.namespaces`).
        tls: serve clients over TLS; "mutual" also demands a client certificate.
        peer_tls: make members connect to each other over TLS, and demand a certificate on the peer
            ports. This option requires `tls`.
        users: enable authentication with these users. The keys are user names. Each value is either
            a password, which gives that user access to all keys, or a `User`, which restricts the
            access. The user root is always added, by default with the password "root".
        import_file: a file in any form that ``kvstore import`` reads. The cluster has its keys by
            the time the first `start` returns. A bad file raises ValueError, which names the line.
        """
        if why := needs_posix("a test cluster"):
            raise RuntimeError(why)
        if size not in range(1, 10):
            raise ValueError(f"size: {size!r} is not in 1..9")
        for option, words in (("program", program), ("flags", flags)):
            if isinstance(words, str | Path) and words:
                raise ValueError(f"{option}: expected a list, such as [{str(words)!r}]")
        self.program = tuple(map(str, program))
        self.flags = tuple(map(str, flags))
        self._channels: dict[int, grpc.Channel] = {}
        self.directory = directory
        self.disposable = False  # if the data is temporary, members may skip fsync
        self.sets_no_proxy = True
        parsed = parse_users(users or {})
        self.root_password = parsed[ROOT].password if parsed else ""
        # Returns a gRPC interceptor for the `channel` to the member of this name.
        self.interceptor_for: Callable[[str], Any] | None = None
        self.admin = Admin(
            self, parsed, KeyFile.read(import_file), partial(probes.send_by_grpc, self)
        )
        self.layout = layout = self._new_layout(
            directory,
            links,
            client_links,
            network,
            tls,
            call_faults,
            peer_tls,
            _own_user,
            _client_ports,
        )
        self.clients_made = Clients(self, layout.scheme, parsed)
        self.tls = layout.certificates.client if layout.certificates else None
        self.links = layout.links
        self.calls = layout.calls
        self.to_clients = client_links or network == "namespaces"
        try:
            self.members = [self._member(i) for i in range(size)]
        except BaseException:
            self._close_proxies()
            raise
        self.journal = Journal(self.members)
        self.injections = Injections(self.members, self.journal.record)
        self.link_faults = LinkFaults(lambda: self.links, self.injections)

    def _member(self, number: int) -> Member:
        return self.layout.member(number, self.flags)

    def _begin(self, operation: str, *numbers: int) -> None:
        """Check the members of an operation, and record it for `report`."""
        self._require(*numbers)
        self.journal.record(" ".join([operation, *(self.members[i].name for i in numbers)]))

    @property
    def numbers(self) -> list[int]:
        """The numbers of all members, except those that were removed."""
        return [i for i, member in enumerate(self.members) if not member.removed]

    # Addresses.

    @property
    def endpoints(self) -> list[str]:
        """The client address of every member as ``host:port``, including stopped members."""
        return [self.members[i].endpoint for i in self.numbers]

    @property
    def client_urls(self) -> list[str]:
        """`endpoints` with ``http://`` or ``https://``."""
        return self.clients_made.urls(self.numbers)

    def client(self, *numbers: Target, **options: Any) -> Client:
        """Return a new client for the given members (by default all). The cluster closes it.

        `options` are passed to `Client`. If the cluster has users, the client logs in as root.
        ``user="app"`` selects another user, and ``user=""`` skips the login. Raises ValueError if
        you name a user that is not in the cluster's `users`, and do not pass `password`.
        """
        return self.clients_made.open(self.resolve(*numbers), options)

    def async_client(self, *numbers: Target, **options: Any) -> AsyncClient:
        """Return a new `AsyncClient`. The arguments are the same as for `client`."""
        return self.clients_made.open_async(self.resolve(*numbers), options)

    def channel(self, number: Target) -> grpc.Channel:
        """Return a reusable gRPC channel that connects to one member without any proxy."""
        [number] = self.resolve(number)
        if number not in self._channels:
            endpoint = self.members[number].own_endpoint
            self._channels[number] = open_channel(endpoint, self.tls)
        if self.interceptor_for is None:
            return self._channels[number]
        interceptor = self.interceptor_for(self.members[number].name)
        return grpc.intercept_channel(self._channels[number], interceptor)

    def command(self, number: int) -> list[str]:
        """Return the full command line of a member."""
        member = self.members[number]
        program = member.program or self.program
        skips_syncs = self.disposable and program == PROGRAM  # others may lack the flag
        return [
            *member.place.inside,
            *program,
            *self.layout.flags(member, [self.members[i] for i in self.numbers]),
            *(["--bcrypt-cost=4"] if self.admin.users else []),  # the minimum, for speed
            *(["--unsafe-no-fsync"] if skips_syncs else []),
            *self.flags,
        ]

    # Processes.

    def start(self, *numbers: Target, wait: bool = True, timeout_s: float = START_S) -> None:
        """Start members (by default all that are not running) and wait until they serve.

        With ``wait=False``, return at once. Raises MemberEnded if a member exits, NotInTime after
        `timeout_s`, and RuntimeError if a named member is running already.
        """
        chosen = self.resolve(*numbers) or [i for i in self.numbers if not self.members[i].running]
        self._begin("start", *chosen)
        if self.sets_no_proxy:
            OWN_EXEMPTIONS.hold(self)
        for number in chosen:
            command = self.command(number)
            if isinstance(self.links, Links):
                self.links.set_command(number, command)
            member = self.members[number]
            if self._is_unknown_to_peers(member, command):
                member.environment[NO_PEERS_VARIABLE] = "1"
            pid = member.start(command)
            member.environment.pop(NO_PEERS_VARIABLE, None)
            if self.links is not None:
                self.links.set_pid(number, pid)
        if wait:
            if self.tls is None:  # a TLS port would log each probe as a rejected connection
                probes.wait_for_ports([self.members[i] for i in chosen], timeout_s)
            self.wait_ready(*chosen, timeout_s=timeout_s)

    def _is_unknown_to_peers(self, member: Member, command: list[str]) -> bool:
        """Return whether no other process can have this member's address in its member list."""
        is_first_start = len(self.members) == 1 and member.process is None
        generated = {*PROGRAM, *self.layout.flags(member, self.members)}
        added = " ".join({*command, *member.environment} - generated)
        has_drawn_port = self._new_layout is Layout and not _SETS_PEER_URLS.search(added)
        is_unwrapped = tuple(command[: len(PROGRAM)]) == PROGRAM  # a wrapper may start it again
        return is_first_start and has_drawn_port and is_unwrapped

    def stop(self, number: Target, timeout_s: float = STOP_S) -> int:
        """Send SIGTERM to a member, wait until it ends and return its exit code.

        Raises NotInTime after `timeout_s`, and RuntimeError if the member is not running.
        """
        [chosen] = self.resolve(number)
        self._begin("stop", chosen)
        self.members[chosen].signal(signal.SIGTERM)
        return self.members[chosen].wait_exit(timeout_s)

    def resume(self, number: Target) -> None:
        """Resume a paused member with SIGCONT. Raises RuntimeError if it has no process."""
        [chosen] = self.resolve(number)
        self._begin("resume", chosen)
        self.members[chosen].signal(signal.SIGCONT)

    @contextlib.contextmanager
    def paused(self, number: Target) -> Iterator[None]:
        """Pause a member for the duration of a ``with`` block."""
        [chosen] = self.resolve(number)
        self.pause(chosen)
        try:
            yield
        finally:
            self.resume(chosen)

    # Membership changes.

    def add_member(self, *, learner: bool = False, timeout_s: float = membership.CHANGE_S) -> int:
        """Add a member, start it and wait until it serves; return its number.

            number = cluster.add_member(learner=True)   # gets the data, does not vote
            cluster.promote_member(number)
            cluster.remove_member(number)

        etcd may refuse a membership change for up to 5 s after the previous one, so this method
        retries. Raises NotInTime after `timeout_s`, and MemberEnded if the new member exits. Before
        it raises either error, the method tries to remove the new member.
        """
        number = len(self.members)
        self.members.append(self._member(number))
        self.members[number].removed = True
        self._begin("add learner" if learner else "add", number)
        try:
            membership.add(self, number, learner, timeout_s)
            self.start(number, timeout_s=timeout_s)
        except Exception:
            with contextlib.suppress(Exception):  # report the error that ended the start
                self.remove_member(number)
            raise
        return number

    def promote_member(self, number: Target, timeout_s: float = membership.CHANGE_S) -> None:
        """Let a learner vote once it has caught up, and wait until it serves as a voter.

        Raises NotInTime after `timeout_s`, and MemberEnded if the member exits.
        """
        [number] = self.resolve(number)
        self._begin("promote", number)
        membership.promote(self, number, timeout_s)
        self.wait_ready(number, timeout_s=timeout_s)

    def remove_member(self, number: Target, timeout_s: float = membership.CHANGE_S) -> None:
        """Remove a member from the cluster, running or not, and wait until its process ends.

        The member keeps its number, so `replace_member` can add it back. Raises NotInTime after
        `timeout_s`.
        """
        [number] = self.resolve(number)
        self._begin("remove", number)
        membership.remove(self, number, timeout_s)

    def replace_member(
        self, number: Target, *, learner: bool = False, timeout_s: float = membership.CHANGE_S
    ) -> None:
        """Kill a member, remove it, and add it back without data, as if its disk had failed.

        The member gets a new id. The method also works on a member that was already removed.
        Returns once the member serves. Raises NotInTime after `timeout_s`, and MemberEnded if the
        member exits.
        """
        [number] = self.resolve(number)
        self._begin("replace", number)
        self.members[number].kill()
        if not self.members[number].removed:
            membership.remove(self, number, timeout_s)
        membership.wipe(self, number)
        membership.add(self, number, learner, timeout_s)
        self.start(number, timeout_s=timeout_s)

    # Faults on members. Each returns an `Injection`, which counts what it hit and heals it.

    def kill(self, *numbers: Target) -> Injection:
        """Kill members with SIGKILL. Healing starts them again.

        Args:
            numbers: one or more members.

        Without arguments, the method kills all members. It returns once the processes have ended.
        Raises FaultMissed if the cluster's `program` is a wrapper script, and the server that the
        script started survives the kill.
        """
        chosen = list(dict.fromkeys(self.resolve(*numbers) or range(len(self.members))))
        killed = {i: self.members[i].process for i in chosen if self.members[i].running}

        def down() -> list[int]:
            return [i for i in self.numbers if i in killed and self.members[i].process is killed[i]]

        injection = self.injections.add(
            "kill",
            list(killed) or chosen,
            unit="member",
            hits=lambda: len(killed),
            undo=lambda: start_again(self, down()),
            lasts=lambda: bool(down()),
        )
        kill_together([self.members[number] for number in chosen])
        for number in killed:
            self._require_silence(number, "SIGKILL")
        return injection

    def restart(self, *numbers: Target) -> Injection:
        """Stop members with SIGTERM, and start them again. Members that are down are just started.

        Args:
            numbers: one or more members.

        Without arguments, the method restarts all members. It waits until the restarted members
        serve requests. If a link fault is active, or another member is down or paused, the method
        waits only until the restarted members' ports are open. Raises NotInTime if the wait times
        out, and MemberEnded if a member exits after its restart.
        """
        chosen = list(dict.fromkeys(self.resolve(*numbers) or self.numbers))
        injection = self.injections.add("restart", chosen, unit="member", hits=lambda: len(chosen))
        for number in chosen:
            if self.members[number].running:
                if not self.members[number].active:
                    self.resume(number)
                self.stop(number)
                self._require_silence(number, "SIGTERM")
        start_again(self, chosen)
        return injection

    def pause(self, number: Target) -> Injection:
        """Freeze a member with SIGSTOP: it keeps its sockets but answers nothing.

        Args:
            number: the member.

        Raises RuntimeError if the member is down. Raises FaultMissed if the cluster's `program` is
        a wrapper script, and the server that the script started keeps responding.
        """
        [chosen] = self.resolve(number)
        member = self.members[chosen]
        process = member.process

        def paused() -> bool:
            return member.process is process and member.running and not member.active

        def resume() -> None:
            if paused():
                member.signal(signal.SIGCONT)

        # An earlier pause that `resume` ended must not count as active again.
        self.injections.heal(lambda each: each.name == "pause" and not each.active)
        member.signal(signal.SIGSTOP)
        try:
            self._require_silence(chosen, "SIGSTOP")
        except FaultMissed:
            resume()
            raise
        return self.injections.add(
            "pause", [chosen], unit="member", hits=lambda: 1, undo=resume, lasts=paused
        )

    def lag(self, number: Target) -> Injection:
        """Kill a member, and fill the log until it needs a snapshot. Healing starts it again.

        The entries delete the empty range ``filler..filler``, so they change neither keys nor the
        revision. By default, it takes about 15,000 of them, and several seconds. The fault gives up
        after two minutes.

        Args:
            number: the member.

        Raises FaultMissed if the other members are not a majority, or are not this cluster's own
        processes of kvstore.
        """
        [victim] = self.resolve(number)
        name = self.members[victim].name
        if not self.members[victim].running:
            raise FaultMissed(f"lag kills {name} itself, and it is down already: heal first")
        leader = require_leader(self)
        listed = self.admin.call(leader, "Cluster/MemberList", rpc_pb2.MemberListRequest()).members
        if len(listed) > len(self.numbers):  # one of them might keep the entries, and then lead
            raise FaultMissed("lag does not work on a cluster that other members have joined")
        others = {leader, *self.followers()} - {victim}
        if 2 * len(others) <= len(self.numbers):
            raise FaultMissed(f"lag needs a majority of members besides {name}")
        lagging.log_index(self, min(others), "first")  # without the metric, fail before the kill
        injection = self.kill(victim)
        injection.detail = "until it needs a snapshot"
        try:
            lagging.outrun(self, others, partial(require_leader, self))
        except BaseException:
            injection.heal()
            raise
        return injection

    def snapshot(self) -> Path:
        """Save a snapshot in the cluster's directory, for `rollback`; return its path."""
        endpoint = self.members[self.leader()].own_endpoint  # bypasses proxies and their faults
        with (
            self.client(endpoints=[endpoint]) as client,
            tempfile.NamedTemporaryFile(
                prefix="snapshot-", suffix=".db", dir=self.directory, delete=False
            ) as file,
        ):
            for part in client.snapshot():
                file.write(part.blob)
        return Path(file.name)

    def rollback(self, snapshot: Path) -> Injection:
        """Restart all members from an older snapshot: later writes are lost and revisions go back.

        The members' previous data moves to a backup directory. With real etcd, etcdutl must be next
        to the etcd binary or on PATH.

        Args:
            snapshot: a file from `snapshot()`, `kvstore snapshot save` or `etcdctl snapshot save`.

        Raises ValueError, and changes nothing, if the snapshot cannot be restored.
        """
        return restore(self, snapshot, ())

    def heal(self, *, members: bool = False) -> None:
        """End all faults. Killed and paused members come back only with ``members=True``."""
        self._begin("heal")
        self.injections.heal(lambda fault: fault.name not in ("kill", "pause", "nospace"))
        if self.links is not None:
            self.links.heal()  # a test may have changed the links directly
        if members:
            for number in self.numbers:
                if self.members[number].running:  # it may have been paused from outside
                    self.resume(number)
            start_again(self, [i for i in self.numbers if not self.members[i].running])
        # Last, because disarming the alarm needs a majority.
        self.injections.heal(lambda fault: fault.name == "nospace" or not fault.active)

    def _replace_data(self, members: Sequence[Member], restored: Path) -> Path:
        """Kill the members, and replace the data of all or of none. Return the backup directory."""
        kill_together(members)
        for number in self.numbers:
            self._require_silence(number, "SIGKILL")
        return restoring.swap_data(members, restored, self.directory)

    def _require_silence(self, number: int, after: str) -> None:
        if (self.members[number].program or self.program) != PROGRAM:
            signals.require_silence(self, number, after)

    @contextlib.contextmanager
    def partitioned(self, *groups: Iterable[Target]) -> Iterator[None]:
        """Inject a `partition` for the duration of a ``with`` block, then call `heal`."""
        self.partition(*groups)
        try:
            yield
        finally:
            self.heal()

    # Status.

    def leader(self, timeout_s: float = START_S) -> int:
        """Wait until a majority agrees on a leader, and return the leader's number.

        Raises NotInTime after `timeout_s`.
        """
        return probes.find_leader(self, timeout_s)

    def leader_now(self) -> int | None:
        """Like `leader`, but return None instead of waiting for an election."""
        try:
            return probes.find_leader(self, 0)
        except NotInTime:
            return None

    def wait_ready(self, *numbers: Target, timeout_s: float = START_S) -> None:
        """Wait until members (by default all running ones) answer a linearizable read.

        Learners need to answer only a serializable read.

        On a slow machine, the wait can last longer than `timeout_s`. While a member is busy, only a
        tenth of the elapsed time counts towards the timeout. A member is busy while it uses a CPU,
        waits for a CPU, or waits for its disk.

        Raises:
            MemberEnded: a member has exited.
            NotInTime: a member does not serve within `timeout_s`.
        """
        chosen = self.resolve(*numbers) or [i for i in self.numbers if self.members[i].running]
        for number in chosen:
            probes.wait_until_serving(self, number, timeout_s)
        if self.admin.must_prepare and chosen:
            self.admin.prepare(chosen[0], timeout_s)
            self.wait_ready(*chosen, timeout_s=timeout_s)  # until all have applied that
        for proxy in (self.links, self.calls):
            if proxy is not None and not isinstance(proxy, Namespaces):
                proxy.refresh()  # or it might refuse the caller's next connection

    def report(self) -> str:
        """Return a text with the faults injected so far and each member's last log lines."""
        return self.journal.report()

    # Shutdown.

    def close(self) -> None:
        """Kill all members, and close the cluster's clients and proxies. The data stays."""
        try:
            self.clients_made.close()
        finally:
            OWN_EXEMPTIONS.release(self)
            for channel in self._channels.values():
                channel.close()
            self._channels.clear()
            kill_together(self.members)
            self._close_proxies()

    def _close_proxies(self) -> None:
        for proxy in (self.calls, self.links):
            if proxy is not None:
                proxy.close()
        self.links = self.calls = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if isinstance(error, Exception):  # not for Ctrl-C, which is not a failure
            print(self.report())
        self.close()


def restore(cluster: Cluster, snapshot: Path, flags: Sequence[str]) -> Injection:
    """Like `rollback`, with more flags for ``snapshot restore``."""
    snapshot = Path(snapshot).absolute()
    if not snapshot.is_file():
        raise ValueError(f"snapshot: there is no file {snapshot}")
    members = [cluster.members[number] for number in cluster.numbers]
    with scratch_directory("restoring-", cluster.directory) as restored:
        for number in cluster.numbers:  # first, so that a bad file leaves the cluster untouched
            restoring.restore_member(cluster, number, snapshot, restored, flags)
        backup = cluster._replace_data(members, restored)
    cluster.admin.forget_token()  # a simple token names a log index, for which etcd would wait
    for member in members:
        member.learner = False
    detail = f"to {snapshot.name}; the previous data is in {backup}"
    injection = cluster.injections.add(
        "rollback", [], detail, unit="member", hits=lambda: len(members)
    )
    try:
        start_again(cluster, cluster.numbers)
    except AssertionError as error:
        raise type(error)(f"{error}\nThe previous data is in {backup}") from error
    return injection


def start_again(cluster: Cluster, numbers: Sequence[int]) -> None:
    """Start members, and wait until they serve. Under other faults, wait only until they listen."""
    if not numbers:
        return
    cluster.start(*numbers, wait=False)
    link_faults = cluster.link_faults.any() or (cluster.links is not None and cluster.links.cuts())
    if not link_faults and all(cluster.members[i].active for i in cluster.numbers):
        cluster.wait_ready(*numbers)
        return
    for number in numbers:
        what = f"{cluster.members[number].name} listens"
        wait_until(partial(signals.listens, cluster, number), START_S, what)
