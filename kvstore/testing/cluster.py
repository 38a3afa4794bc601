"""A cluster for tests: real processes on free ports, and the faults that can hit them.

    with Cluster(3, directory) as cluster:
        cluster.start()
        leader = cluster.leader()
        with cluster.partitioned([leader]):      # the leader alone, the others together
            ...                                  # the application under test goes on
        cluster.kill(leader)

Members are numbered from 0 and keep their numbers: a removed member keeps its own, and an added one
gets the next. All waits have a deadline and raise `NotInTime`; nothing here sleeps for a fixed
time.

The proxies of `links` stand between the members, so partitions and slow links need no privileges.
The trade-off: every peer message passes through one more process, which costs throughput. Use
``links=False`` where that matters, or ``network="namespaces"`` if you have root.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import permutations
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, Self

import grpc

from kvstore.client import AsyncClient, Client, open_channel
from kvstore.pb import rpc_pb2
from kvstore.testing import membership, probes
from kvstore.testing.admin import Admin
from kvstore.testing.clients import Clients
from kvstore.testing.journal import Journal, names
from kvstore.testing.layout import Layout
from kvstore.testing.links import Link, Links
from kvstore.testing.network import Network
from kvstore.testing.probes import ASK_S
from kvstore.testing.processes import PROGRAM, START_S, STOP_S, Member, NotInTime, wait_until
from kvstore.testing.security import ROOT, User, parse_users


class Cluster:
    """Members on this machine. Leaving the context kills them; their data stays in `directory`.

    Attributes:
        tls: the files that a client needs, or None without TLS.
        root_password: for `client`, `status` and membership changes. Set it if the test enables
            authentication itself; the other methods need no password.
    """

    def __init__(
        self,
        size: int,
        directory: Path,
        *,
        program: Sequence[str] = PROGRAM,
        flags: Sequence[str] = (),
        links: bool = True,
        client_links: bool = False,
        network: Literal["proxies", "namespaces"] = "proxies",
        tls: bool | Literal["mutual"] = False,
        users: Mapping[str, str | User] | None = None,
    ) -> None:
        """Args:
        size: number of members, 1 to 9.
        directory: for the members' data and logs.
        program: the command to start; it must accept etcd's flags.
        flags: for every member. They come after the generated ones, so they win. With
            ``--peer-cert-file`` or ``--peer-auto-tls`` among them, members connect over TLS.
        links: put proxies between the members.
        client_links: also put proxies between the members and clients that dial `endpoints` (this
            class itself bypasses them).
        network: "namespaces" gives each member its own address in a kernel network, which includes
            all links; this class then uses the links to clients, too. Needs root and
            `unshare.enter`; raises NamespaceError (see `kvstore.testing.namespaces`).
        tls: serve clients over TLS; "mutual" also demands a client certificate.
        users: enable authentication with these users. A password alone gives access to all keys, a
            `User` to some. Root is always added, by default with the password "root".
        """
        if size not in range(1, 10):
            raise ValueError(f"size: {size!r} is not in 1..9")
        for option, words in (("program", program), ("flags", flags)):
            if isinstance(words, str | Path) and words:
                raise ValueError(f"{option}: expected a list, such as [{str(words)!r}]")
        self.program = tuple(map(str, program))
        self.flags = tuple(map(str, flags))
        self._channels: dict[int, grpc.Channel] = {}
        self.directory = directory
        parsed = parse_users(users or {})
        self.root_password = parsed[ROOT].password if parsed else ""
        self._admin = Admin(self, parsed)
        self._layout = layout = Layout(directory, links, client_links, network, tls)
        self._clients_made = Clients(self, layout.scheme, parsed)
        self.tls = layout.certificates.client if layout.certificates else None
        self.links = layout.links
        self.to_clients = client_links or network == "namespaces"
        try:
            self.members = [self._member(i) for i in range(size)]
        except BaseException:
            if self.links is not None:
                self.links.close()
            raise
        self._journal = Journal(self.members)

    def _member(self, number: int) -> Member:
        return self._layout.member(number, self.flags)

    def _require(self, *numbers: int) -> None:
        """Raise ValueError for a number that no member has."""
        for number in numbers:
            if number not in range(len(self.members)):
                last = len(self.members) - 1
                raise ValueError(f"number: there is no member {number}, only 0 to {last}")

    def _begin(self, operation: str, *numbers: int) -> None:
        """Check the members of an operation, and record it for `report`."""
        self._require(*numbers)
        self._journal.record(f"{operation} {names(numbers)}".rstrip())

    @property
    def numbers(self) -> list[int]:
        """Numbers of the members that belong to the cluster, which excludes removed ones."""
        return [i for i, member in enumerate(self.members) if not member.removed]

    # Addresses.

    @property
    def endpoints(self) -> list[str]:
        """``host:port`` of every member's client port, running or not."""
        return [self.members[i].endpoint for i in self.numbers]

    @property
    def client_urls(self) -> list[str]:
        """`endpoints` with ``http://`` or ``https://``."""
        return self._clients_made.urls(self.numbers)

    def client(self, *numbers: int, **options: Any) -> Client:
        """Return a new client of members (by default all), which is closed with the cluster.

        `options` go to `Client`. With users it logs in as root; ``user="app"`` selects another
        one, whose password is filled in, and ``user=""`` none.
        """
        return self._clients_made.open(numbers, options)

    def async_client(self, *numbers: int, **options: Any) -> AsyncClient:
        """Like `client`, for asyncio."""
        return self._clients_made.open_async(numbers, options)

    def channel(self, number: int) -> grpc.Channel:
        """Return a reusable gRPC channel to one member, which bypasses any proxy for clients."""
        self._require(number)
        if number not in self._channels:
            endpoint = self.members[number].own_endpoint
            self._channels[number] = open_channel(endpoint, self.tls)
        return self._channels[number]

    def command(self, number: int) -> list[str]:
        """Return the full command line of a member."""
        member = self.members[number]
        return [
            *member.place.inside,
            *(member.program or self.program),
            *self._layout.flags(member, [self.members[i] for i in self.numbers]),
            *(["--bcrypt-cost=4"] if self._admin.users else []),  # the cheapest logins
            *self.flags,
        ]

    # Processes.

    def start(self, *numbers: int, wait: bool = True, timeout_s: float = START_S) -> None:
        """Start members (by default all that are not running) and wait until they serve."""
        chosen = numbers or [i for i in self.numbers if not self.members[i].running]
        self._begin("start", *chosen)
        for number in chosen:
            command = self.command(number)
            if isinstance(self.links, Links):
                self.links.set_command(number, command)
            pid = self.members[number].start(command)
            if self.links is not None:
                self.links.set_pid(number, pid)
        if wait:
            self.wait_ready(*chosen, timeout_s=timeout_s)

    def kill(self, *numbers: int) -> None:
        """Send SIGKILL to members (by default all), then wait until all have ended."""
        self._begin("kill", *(numbers or self.numbers))
        chosen = [self.members[i] for i in numbers] if numbers else self.members
        for member in chosen:
            with contextlib.suppress(RuntimeError):  # it has ended, perhaps just now
                member.signal(signal.SIGKILL)
        for member in chosen:
            if member.process is not None:
                member.wait_exit()

    def stop(self, number: int, timeout_s: float = STOP_S) -> int:
        """Send SIGTERM to a member, wait until it ends and return its exit code."""
        self._begin("stop", number)
        self.members[number].signal(signal.SIGTERM)
        return self.members[number].wait_exit(timeout_s)

    def pause(self, number: int) -> None:
        """Pause a member with SIGSTOP: it keeps its sockets but answers nothing."""
        self._begin("pause", number)
        self.members[number].signal(signal.SIGSTOP)

    def resume(self, number: int) -> None:
        """Resume a paused member with SIGCONT."""
        self._begin("resume", number)
        self.members[number].signal(signal.SIGCONT)

    @contextlib.contextmanager
    def paused(self, number: int) -> Iterator[None]:
        """Keep a member paused while the context is open."""
        self.pause(number)
        try:
            yield
        finally:
            self.resume(number)

    # Members that come and go.

    def add_member(self, *, learner: bool = False, timeout_s: float = membership.CHANGE_S) -> int:
        """Add a member, start it and wait until it serves; return its number.

            number = cluster.add_member(learner=True)   # gets the data, does not vote
            cluster.promote_member(number)
            cluster.remove_member(number)

        etcd may refuse a change for up to 5 s after the previous one, until all members count as
        healthy, so this method retries. Raises NotInTime, MemberEnded; the member is removed again
        then.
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

    def promote_member(self, number: int, timeout_s: float = membership.CHANGE_S) -> None:
        """Let a learner vote once it has caught up, and wait until it serves as a voter.

        Raises NotInTime, MemberEnded.
        """
        self._begin("promote", number)
        membership.promote(self, number, timeout_s)
        self.wait_ready(number, timeout_s=timeout_s)

    def remove_member(self, number: int, timeout_s: float = membership.CHANGE_S) -> None:
        """Remove a member from the cluster, running or not, and wait until its process ends.

        It keeps its number; `replace_member` brings it back. Raises NotInTime.
        """
        self._begin("remove", number)
        membership.remove(self, number, timeout_s)

    def replace_member(
        self, number: int, *, learner: bool = False, timeout_s: float = membership.CHANGE_S
    ) -> None:
        """Replace a member as after a lost disk: kill it, remove it, and add it without data.

        It gets a new id. This also brings back a removed member. Returns once the member serves.
        Raises NotInTime, MemberEnded.
        """
        self._begin("replace", number)
        self.members[number].kill()
        if not self.members[number].removed:
            membership.remove(self, number, timeout_s)
        membership.wipe(self, number)
        membership.add(self, number, learner, timeout_s)
        self.start(number, timeout_s=timeout_s)

    # Links.

    def partition(self, *groups: Iterable[int]) -> None:
        """Cut all links between groups. Members that are in no group form one more group."""
        if any(isinstance(group, int) for group in groups):
            raise TypeError("groups: each is a list of members, as in partition([0], [1, 2])")
        sides = [set(group) for group in groups]
        self._require(*set().union(*sides))
        sides.append(set(range(len(self.members))) - set().union(*sides))
        self._begin("partition " + " | ".join(names(sorted(side)) for side in sides if side))
        pairs = [(a, b) for one, other in permutations(sides, 2) for a in one for b in other]
        self._links.change(pairs, _cut)

    def cut(self, from_: int, to: int) -> None:
        """Cut one direction between two members."""
        self._require(from_, to)
        self._begin(f"cut m{from_} -> m{to}")
        self._links.change([(from_, to)], _cut)

    def slow(self, number: int, delay_s: float, jitter_s: float = 0.0) -> None:
        """Delay all traffic from and to a member."""

        def delay(link: Link) -> None:
            link.delay_s, link.jitter_s = delay_s, jitter_s

        self._require(number)
        self._begin(f"slow m{number} by {delay_s:g} s, jitter {jitter_s:g} s")
        others = [i for i in range(len(self.members)) if i != number]
        self._links.change([(number, i) for i in others] + [(i, number) for i in others], delay)

    def heal(self) -> None:
        """Restore all links. Paused and killed members stay as they are."""
        self._begin("heal")
        if self.links is not None:
            self.links.heal()

    @contextlib.contextmanager
    def partitioned(self, *groups: Iterable[int]) -> Iterator[None]:
        """Keep groups apart while the context is open, then `heal` all links; see `partition`."""
        self.partition(*groups)
        try:
            yield
        finally:
            self.heal()

    @property
    def _links(self) -> Network:
        if self.links is None:
            raise RuntimeError("this cluster was made with links=False")
        return self.links

    # Questions.

    def status(self, number: int, timeout_s: float = ASK_S) -> Any:
        """Return a member's StatusResponse. Raises grpc.RpcError."""
        return self._admin.call(number, "Maintenance/Status", rpc_pb2.StatusRequest(), timeout_s)

    def leader(self, timeout_s: float = START_S) -> int:
        """Wait for a leader that a majority confirms, and return its number. Raises NotInTime."""
        return probes.find_leader(self, timeout_s)

    def leader_now(self) -> int | None:
        """Like `leader`, but return None instead of waiting for an election."""
        try:
            return probes.find_leader(self, 0)
        except NotInTime:
            return None

    def followers(self) -> list[int]:
        """Return the leader's peers, except those that are down, paused or cut off from it."""
        leader = self.leader()
        cuts = self.links.cuts() if self.links is not None else set()
        peers = [i for i in self.numbers if i != leader and self.members[i].active]
        return [i for i in peers if cuts.isdisjoint([(i, leader), (leader, i)])]

    def wait_ready(self, *numbers: int, timeout_s: float = START_S) -> None:
        """Wait until members (by default all running ones) answer a linearizable read.

        Learners need to answer only a serializable one.

        Raises:
            MemberEnded: one of them has ended. NotInTime.
        """
        self._require(*numbers)
        chosen = numbers or [i for i in self.numbers if self.members[i].running]
        for number in chosen:
            what = f"{self.members[number].name} serves"
            wait_until(partial(self._serves, number), timeout_s, what)
        if self._admin.users_pending and chosen:
            self._admin.add_users(chosen[0], timeout_s)
            self.wait_ready(*chosen, timeout_s=timeout_s)  # until all have applied that

    def _serves(self, number: int) -> bool:
        return probes.serves(self, number)

    def report(self) -> str:
        """Return the faults so far, in order, and the end of each member's log."""
        return self._journal.report()

    # The end.

    def close(self) -> None:
        """Kill all running members and close everything."""
        try:
            self._clients_made.close()
        finally:
            for channel in self._channels.values():
                channel.close()
            self._channels.clear()
            self.kill()
            if self.links is not None:
                self.links.close()
                self.links = None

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


def _cut(link: Link) -> None:
    link.cut = True
