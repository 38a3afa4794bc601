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

from kvstore.client import Client, open_channel
from kvstore.pb import rpc_pb2
from kvstore.testing import membership, probes
from kvstore.testing.admin import Admin, retry
from kvstore.testing.layout import Layout
from kvstore.testing.links import Link
from kvstore.testing.network import Network
from kvstore.testing.probes import ASK_S
from kvstore.testing.processes import PROGRAM, START_S, STOP_S, Member, NotInTime, wait_until
from kvstore.testing.security import ROOT, User, enable_auth, parse_users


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
        if not 1 <= size <= 9:
            raise ValueError(f"size: {size} is not in 1..9")
        for option, words in (("program", program), ("flags", flags)):
            if isinstance(words, str | Path) and words:
                raise ValueError(f"{option}: expected a list, such as [{str(words)!r}]")
        self.program = tuple(program)
        self.flags = tuple(flags)
        self._channels: dict[int, grpc.Channel] = {}
        self.directory = directory
        self._accounts = parse_users(users or {})
        self._auth_pending = bool(users)
        self.root_password = self._accounts[ROOT].password if users else ""
        self._admin = Admin(self)
        self._open_clients = contextlib.ExitStack()
        self._layout = layout = Layout(directory, links, client_links, network, tls)
        self.tls = layout.certificates.client if layout.certificates else None
        self.links = layout.links
        self.to_clients = client_links or network == "namespaces"
        try:
            self.members = [self._member(i) for i in range(size)]
        except BaseException:
            if self.links is not None:
                self.links.close()
            raise

    def _member(self, number: int) -> Member:
        return self._layout.member(number, self.flags)

    def _require(self, *numbers: int) -> None:
        """Raise ValueError for a number that no member has."""
        for number in numbers:
            if number not in range(len(self.members)):
                last = len(self.members) - 1
                raise ValueError(f"number: there is no member {number}, only 0 to {last}")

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
        return [f"{self._layout.scheme}://{endpoint}" for endpoint in self.endpoints]

    def client(self, *numbers: int, **options: Any) -> Client:
        """Return a new client of members (by default all), which is closed with the cluster.

        `options` go to `Client`. With users it logs in as root; ``user="app"`` selects another
        one, whose password is filled in, and ``user=""`` none.
        """
        return self._open_clients.enter_context(Client(**self._client_options(numbers, options)))

    def _client_options(self, numbers: Sequence[int], options: dict[str, Any]) -> dict[str, Any]:
        self._require(*numbers)
        endpoints = [self.members[i].endpoint for i in numbers or self.numbers]
        user = options.get("user", ROOT if self.root_password else "")
        known = {name: account.password for name, account in self._accounts.items()}
        password = self.root_password if user == ROOT else known.get(user, "")
        if user and not password and "password" not in options:
            raise ValueError(f"user: {user!r} is not among the cluster's users; give its password")
        urls = [f"{self._layout.scheme}://{endpoint}" for endpoint in endpoints]
        return {"endpoints": urls, "tls": self.tls, "user": user, "password": password, **options}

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
            *(["--bcrypt-cost=4"] if self._accounts else []),  # the cheapest logins
            *self.flags,
        ]

    # Processes.

    def start(self, *numbers: int, wait: bool = True, timeout_s: float = START_S) -> None:
        """Start members (by default all that are not running) and wait until they serve."""
        self._require(*numbers)
        chosen = numbers or [i for i in self.numbers if not self.members[i].running]
        for number in chosen:
            pid = self.members[number].start(self.command(number))
            if self.links is not None:
                self.links.set_pid(number, pid)
        if wait:
            self.wait_ready(*chosen, timeout_s=timeout_s)

    def kill(self, *numbers: int) -> None:
        """Send SIGKILL to members (by default all), then wait until all have ended."""
        self._require(*numbers)
        chosen = [self.members[i] for i in numbers] if numbers else self.members
        for member in chosen:
            with contextlib.suppress(RuntimeError):  # it has ended, perhaps just now
                member.signal(signal.SIGKILL)
        for member in chosen:
            if member.process is not None:
                member.wait_exit()

    def stop(self, number: int, timeout_s: float = STOP_S) -> int:
        """Send SIGTERM to a member, wait until it ends and return its exit code."""
        self._require(number)
        self.members[number].signal(signal.SIGTERM)
        return self.members[number].wait_exit(timeout_s)

    def pause(self, number: int) -> None:
        """Pause a member with SIGSTOP: it keeps its sockets but answers nothing."""
        self._require(number)
        self.members[number].signal(signal.SIGSTOP)

    def resume(self, number: int) -> None:
        """Resume a paused member with SIGCONT."""
        self._require(number)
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
        self._require(number)
        membership.promote(self, number, timeout_s)
        self.wait_ready(number, timeout_s=timeout_s)

    def remove_member(self, number: int, timeout_s: float = membership.CHANGE_S) -> None:
        """Remove a member from the cluster, running or not, and wait until its process ends.

        It keeps its number; `replace_member` brings it back. Raises NotInTime.
        """
        self._require(number)
        membership.remove(self, number, timeout_s)

    def replace_member(
        self, number: int, *, learner: bool = False, timeout_s: float = membership.CHANGE_S
    ) -> None:
        """Replace a member as after a lost disk: kill it, remove it, and add it without data.

        It gets a new id. This also brings back a removed member. Returns once the member serves.
        Raises NotInTime, MemberEnded.
        """
        self._require(number)
        self.members[number].kill()
        if not self.members[number].removed:
            membership.remove(self, number, timeout_s)
        membership.wipe(self, number)
        membership.add(self, number, learner, timeout_s)
        self.start(number, timeout_s=timeout_s)

    # Links.

    def partition(self, *groups: Iterable[int]) -> None:
        """Cut all links between groups. Members that are in no group form one more group."""
        sides = [set(group) for group in groups]
        self._require(*set().union(*sides))
        sides.append(set(range(len(self.members))) - set().union(*sides))
        pairs = [(a, b) for one, other in permutations(sides, 2) for a in one for b in other]
        self._links.change(pairs, _cut)

    def cut(self, from_: int, to: int) -> None:
        """Cut one direction between two members."""
        self._require(from_, to)
        self._links.change([(from_, to)], _cut)

    def slow(self, number: int, delay_s: float, jitter_s: float = 0.0) -> None:
        """Delay all traffic from and to a member."""

        def delay(link: Link) -> None:
            link.delay_s, link.jitter_s = delay_s, jitter_s

        self._require(number)
        others = [i for i in range(len(self.members)) if i != number]
        self._links.change([(number, i) for i in others] + [(i, number) for i in others], delay)

    def heal(self) -> None:
        """Restore all links. Paused and killed members stay as they are."""
        if self.links is not None:
            self.links.heal()

    @contextlib.contextmanager
    def partitioned(self, *groups: Iterable[int]) -> Iterator[None]:
        """Keep groups apart while the context is open; see `partition`."""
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

        def connected(i: int) -> bool:
            links: list[Link] = []
            if self.links is not None:
                self.links.change([(i, leader), (leader, i)], links.append)
            return not any(link.cut for link in links)

        return [i for i in self.numbers if i != leader and self.members[i].active and connected(i)]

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
        if self._auth_pending and chosen:
            call = partial(self._admin.call, chosen[0])
            retry(partial(enable_auth, call, self._accounts), timeout_s, "the users are added")
            retry(partial(self._admin.log_in, chosen[0]), timeout_s, "root logs in")
            self._auth_pending = False
            self.wait_ready(*chosen, timeout_s=timeout_s)  # until all have applied that

    def _serves(self, number: int) -> bool:
        return probes.serves(self, number)

    # The end.

    def close(self) -> None:
        """Kill all running members and close everything."""
        try:
            self._open_clients.close()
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
            for member in self.members:
                print(f"--- {member.name} ({member.log_path})\n{member.log_tail()}")
        self.close()


def _cut(link: Link) -> None:
    link.cut = True
