"""What real and simulated clusters share: the faults on links, calls and the store."""

import functools
import math
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice, permutations
from typing import Any, Protocol

import grpc

from kvstore.client import prefix_end
from kvstore.cluster.credentials.admin import Admin
from kvstore.cluster.credentials.rpc_errors import retry
from kvstore.cluster.faults.calls import (
    ELECTION_S,
    FallingBehind,
    encoded,
    no_watch,
    prefix_phrase,
    require_error,
)
from kvstore.cluster.faults.injection import (
    FaultMissed,
    FaultUnavailable,
    Injection,
    Injections,
    Target,
)
from kvstore.cluster.faults.leases import revoke
from kvstore.cluster.faults.links import LinkFaults, Links, cut_link
from kvstore.cluster.members.probes import PROBE_TIMEOUT_S
from kvstore.cluster.processes.launch import START_S, NotInTime
from kvstore.cluster.proxies.links.proxy import Link
from kvstore.cluster.proxies.rpcs import rules
from kvstore.cluster.proxies.rpcs.control import Control
from kvstore.pb import rpc_pb2


class BaseMember(Protocol):
    """A member. It is `active` if it runs and is not paused."""

    @property
    def name(self) -> str: ...
    @property
    def learner(self) -> bool: ...
    @property
    def running(self) -> bool: ...
    @property
    def active(self) -> bool: ...


class BaseCluster(ABC):
    """A real or simulated cluster. A subclass runs the members, and has the faults on them."""

    members: Sequence[BaseMember]
    root_password: str
    calls: Control | None
    links: Links | None
    # The manual does not show these three. Scripts of faults and fixtures use them.
    admin: Admin
    injections: Injections
    link_faults: LinkFaults

    @property
    @abstractmethod
    def numbers(self) -> list[int]: ...
    @abstractmethod
    def leader(self, timeout_s: float = START_S) -> int: ...
    @abstractmethod
    def leader_now(self) -> int | None: ...
    @abstractmethod
    def kill(self, *targets: Target) -> Injection: ...
    @abstractmethod
    def restart(self, *targets: Target) -> Injection: ...
    @abstractmethod
    def pause(self, target: Target, /) -> Injection: ...
    @abstractmethod
    def snapshot(self) -> Any: ...
    @abstractmethod
    def rollback(self, snapshot: Any) -> Injection: ...

    @property
    def faults(self) -> list[Injection]:
        """The active faults, oldest first."""
        return self.injections.active()

    def status(self, number: Target, timeout_s: float = PROBE_TIMEOUT_S) -> Any:
        """Return a member's StatusResponse. Raises grpc.RpcError if the request fails."""
        [number] = self.resolve(number)
        return self.admin.call(number, "Maintenance/Status", rpc_pb2.StatusRequest(), timeout_s)

    def followers(self) -> list[int]:
        """Wait for a leader, and return the numbers of the other members.

        Members that are down, paused or cut off from the leader are left out.
        """
        leader = self.leader()
        cuts = self.links.cuts() if self.links is not None else set()
        peers = [i for i in self.numbers if i != leader and self.members[i].active]
        return [i for i in peers if cuts.isdisjoint([(i, leader), (leader, i)])]

    def resolve(self, *targets: Target) -> list[int]:
        """Convert each target (a number, a name, "leader" or "follower") to a member number.

        Each "follower" resolves to a different follower, and never to one that another target
        names. Raises ValueError for an unknown member. Raises FaultMissed if there is no leader, or
        if no follower is left to choose.
        """
        by_name = {member.name: number for number, member in enumerate(self.members)}
        leader = functools.cache(lambda: require_leader(self))
        named = [by_name.get(each, each) if isinstance(each, str) else each for each in targets]
        numbers: list[int] = []
        for target in named:
            if not isinstance(target, str):
                self._require(target)
                numbers.append(target)
            elif target == "leader":
                numbers.append(leader())
            elif target == "follower":
                excluded = [leader(), *named, *numbers]
                candidates = [number for number in self.followers() if number not in excluded]
                if not candidates:
                    raise FaultMissed("no follower is left that runs and reaches the leader")
                numbers.append(candidates[0])
            else:
                names = ", ".join(by_name)
                raise ValueError(f"there is no member {target!r}: use {names}, leader or follower")
        return numbers

    def _require(self, *numbers: int) -> None:
        for number in numbers:
            if number not in range(len(self.members)):
                last = len(self.members) - 1
                raise ValueError(f"number: there is no member {number}, only 0 to {last}")

    # Faults on links. Their hits are the bytes that the links have held back.

    def partition(self, *groups: Iterable[Target]) -> Injection:
        """Cut all links between groups of members. Clients still reach every member.

        Args:
            groups: members that can still reach each other. All unlisted members form one more
                group.

        On a `Cluster` with ``links=False``, `partition`, `cut` and `slow` raise FaultUnavailable.
        """
        if any(isinstance(group, int) for group in groups):
            raise TypeError("groups: each is a list of members, as in partition([0], [1, 2])")
        listed = [[group] if isinstance(group, str) else list(group) for group in groups]
        numbers = iter(self.resolve(*(target for group in listed for target in group)))
        sides = [sorted(set(islice(numbers, len(group)))) for group in listed]
        sides.append(sorted(set(range(len(self.members))).difference(*sides)))
        first, *others = dict.fromkeys(map(tuple, filter(None, sides)))
        detail = " ".join("| " + " ".join(self.members[i].name for i in side) for side in others)
        pairs = {(a, b) for one, other in permutations(sides, 2) for a in one for b in other}
        return self.link_faults.add("partition", first, detail, pairs, cut_link)

    def cut(self, from_: Target, to: Target) -> Injection:
        """Cut the link from one member to another. The opposite direction still works.

        Args:
            from_: the sender.
            to: the receiver.
        """
        sender, receiver = self.resolve(from_, to)
        detail = f"-> {self.members[receiver].name}"
        return self.link_faults.add("cut", [sender], detail, {(sender, receiver)}, cut_link)

    def slow(self, number: Target, delay_s: float, jitter_s: float = 0.0) -> Injection:
        """Delay all traffic between a member and the other members.

        Args:
            number: the member.
            delay_s: the delay in each direction.
            jitter_s: the maximum random time added to the delay.
        """

        def delay(link: Link) -> None:
            link.delay_s = delay_s
            link.jitter_s = jitter_s

        if isinstance(delay_s, str) or isinstance(jitter_s, str):
            raise ValueError("delay and jitter must be numbers of seconds")
        if math.isnan(delay_s + jitter_s) or min(delay_s, jitter_s) < 0:
            raise ValueError(f"delay and jitter must be 0 or more, not {delay_s} and {jitter_s}")
        [chosen] = self.resolve(number)
        pairs = {pair for pair in permutations(range(len(self.members)), 2) if chosen in pair}
        detail = f"by {delay_s:g} s" + (f", jitter {jitter_s:g} s" if jitter_s else "")
        return self.link_faults.add("slow", [chosen], detail, pairs, delay)

    # Faults on calls, which the proxy in `proxies.rpcs` applies.

    def lose_answer(
        self,
        *,
        method: str = "",
        prefix: str | bytes = "",
        count: int | None = None,
        rate: float = 1.0,
        seed: int = 0,
        error: str = "timeout",
    ) -> Injection:
        """Apply writes, but give the client an error instead of the answer.

        Args:
            method: the methods to hit, such as "Put" or "Put,Txn". The default is all writes of
                keys, leases and locks.
            prefix: hit only calls that touch a key with this prefix.
            count: stop after this many calls.
            rate: the fraction of matching calls to hit, above 0 and at most 1.
            seed: the random seed that decides which calls are hit.
            error: timeout, timeout-leader-fail, timeout-connection-lost, stopped, reset (break the
                connection) or hang (do not answer).

        Like all faults on calls, this method raises FaultUnavailable unless the `Cluster` was
        created with ``call_faults=True``.
        """
        require_error(error, rules.UNKNOWN_OUTCOMES)
        selection = (method, rules.WRITES, prefix, count, rate, seed)
        return self._add_rule("lose-answer", f"with {error}", *selection, error=error)

    def fail(
        self,
        error: str,
        *,
        method: str = "",
        prefix: str | bytes = "",
        count: int | None = None,
        rate: float = 1.0,
        seed: int = 0,
    ) -> Injection:
        """Reject calls with one of etcd's errors. The calls are not applied.

        Args:
            error: no-leader, leader-changed, too-many-requests, no-space, request-too-large,
                compacted, future-revision, lease-not-found, invalid-auth-token, auth-old-revision,
                permission-denied, corrupt, or any error of lose-answer.
            method: the methods to hit, such as "Put", "Put,Txn" or "read". The default is every
                unary method, plus RangeStream and LeaseKeepAlive. For a streaming method, the
                stream fails when the client sends its next request.
            prefix: hit only calls that touch a key with this prefix.
            count: stop after this many calls.
            rate: the fraction of matching calls to hit, above 0 and at most 1.
            seed: the random seed that decides which calls are hit.
        """
        require_error(error, rules.ERRORS)
        selection = (method, rules.REQUESTS, prefix, count, rate, seed)
        return self._add_rule("fail", f"with {error}", *selection, error=error)

    def delay(
        self,
        delay_s: float,
        *,
        method: str = "",
        prefix: str | bytes = "",
        count: int | None = None,
        rate: float = 1.0,
        seed: int = 0,
    ) -> Injection:
        """Apply calls at once, but delay their answers. Healing delivers the pending answers.

        Args:
            delay_s: the delay.
            method: the methods to hit, such as "Put", "Put,Txn" or "read". The default is every
                unary method, plus RangeStream and LeaseKeepAlive. In a stream, each response counts
                as a call.
            prefix: hit only calls that touch a key with this prefix.
            count: stop after this many calls.
            rate: the fraction of matching calls to hit, above 0 and at most 1.
            seed: the random seed that decides which calls are hit.
        """
        if isinstance(delay_s, str) or not 0 < delay_s < math.inf:
            raise ValueError(f"the delay must be a number of seconds above 0, not {delay_s!r}")
        selection = (method, rules.REQUESTS, prefix, count, rate, seed)
        return self._add_rule("delay", f"by {delay_s:g} s", *selection, delay_s=delay_s)

    def silence_watch(self, *, prefix: str | bytes = "") -> Injection:
        """Hold back the events of open watches until the fault is healed.

        Pings and new watches still work.

        Args:
            prefix: hit only watches that cover a key with this prefix.

        Raises FaultMissed if no open watch matches `prefix`.
        """
        watches, resume = call_proxy(self).silence("silence-watch", encoded(prefix))
        if not watches:
            raise no_watch(prefix)
        return self.injections.add(
            "silence-watch",
            [],
            prefix_phrase(prefix),
            unit="watch",
            hits=lambda: len(watches),
            undo=resume,
        )

    def compact_watch(self, *, prefix: str | bytes = "") -> Injection:
        """Compact the history, and cancel open watches as if they had fallen behind the compaction.

        The fault first advances the store's revision by putting and deleting the key
        /kvstore-fault/compact-watch. Compaction discards the older revisions of all keys.

        Args:
            prefix: hit only watches that cover a key with this prefix.

        Raises FaultMissed if no open watch matches `prefix`, or if there is no leader.
        """
        require_leader(self)  # first, so that the watches are not silent during an election
        behind = falling_behind(self, prefix)
        injection = behind.begin()
        try:
            behind.compact()
        finally:
            injection.heal()
        return injection

    def cut_watch(
        self, *, prefix: str | bytes = "", delay_s: float = 0.0, again: int = 0
    ) -> Injection:
        """End the streams of open watches with the error "server stopped".

        Args:
            prefix: hit only streams with a watch that covers a key with this prefix.
            delay_s: withhold events for this long before ending the streams, so that clients have
                events to catch up on.
            again: when a client reopens a stream, end the new stream too, up to this many times.
                Each new stream ends just after its `created` response.

        Raises FaultMissed if no open watch matches `prefix`.
        """
        if isinstance(delay_s, str) or not 0 <= delay_s < math.inf:
            raise ValueError(f"the delay must be a number of seconds, 0 or more, not {delay_s!r}")
        if not isinstance(again, int) or again < 0:
            raise ValueError(f"again: expected a whole number, 0 or more, not {again!r}")
        cut, stop = call_proxy(self).cut(encoded(prefix), delay_s, again)
        if not cut.found:
            stop()
            raise no_watch(prefix)
        details = [f"events held back for {delay_s:g} s first"] if delay_s else []
        if again:
            details.append(f"a cut of the next {f'{again} watches' if again > 1 else 'watch'} too")
        words = [prefix_phrase(prefix), f"with {', and '.join(details)}" if details else ""]
        return self.injections.add(
            "cut-watch",
            [],
            " ".join(filter(None, words)),
            unit="stream",
            hits=lambda: cut.hits,
            undo=stop,
            lasts=lambda: cut.active,
        )

    def fail_release(
        self, *, prefix: str | bytes = "", count: int | None = None, error: str = "no-leader"
    ) -> Injection:
        """Reject requests that release a lock or another leased key. The requests are not applied.

        The fault hits Unlock and Resign. It also hits a client that deletes a leased key of its
        own, or revokes that key's lease.

        Args:
            prefix: hit only calls that touch a key with this prefix. With a prefix, LeaseRevoke is
                never hit.
            count: stop after this many calls.
            error: the error to return, from the same list as for the `fail` fault.
        """
        require_error(error, rules.ERRORS)
        selection = ("", rules.WRITES, prefix, count, 1.0, 0)
        return self._add_rule("fail-release", f"with {error}", *selection, error=error)

    def expire_tokens(self) -> Injection:
        """Expire all auth tokens, so that clients must log in again. Open streams keep working.

        Raises FaultMissed if no client has a token.
        """
        if not (hits := call_proxy(self).expire_tokens()):
            raise FaultMissed("no client has a token: none has logged in since tokens last expired")
        return self.injections.add("expire-tokens", [], unit="token", hits=lambda: hits)

    def _add_rule(
        self,
        name: str,
        effect: str,
        method: str,
        default: frozenset[str],
        prefix: str | bytes,
        count: int | None,
        rate: float,
        seed: int,
        *,
        error: str = "",
        delay_s: float = 0.0,
    ) -> Injection:
        methods = rules.methods(method)
        rule = rules.Rule(
            name,
            methods or default,
            encoded(prefix),
            count,
            rate,
            seed,
            error=error,
            delay_s=delay_s,
        )
        words = [
            ",".join(sorted(methods)),
            prefix_phrase(prefix),
            effect,
            f"for {rate * 100:g}% of calls" if rate < 1 else "",
            f"at most {count} {'times' if count > 1 else 'time'}" if count else "",
        ]
        return self.injections.add(
            name,
            [],
            " ".join(filter(None, words)),
            unit="call",
            hits=lambda: rule.hits,
            undo=call_proxy(self).add(rule),
            lasts=lambda: rule.active,
        )

    # Faults that etcd's API can cause. They need a leader, and root's password if there is one.

    def expire_lease(self, *leases: int, prefix: str | bytes = "") -> Injection:
        """Expire leases now. Their keys are deleted, and attempts to renew the leases fail.

        Args:
            leases: the ids of the leases to expire. By default, all leases expire.
            prefix: expire only leases that have a key with this prefix.

        Raises FaultMissed if no lease matches, or if there is no leader.
        """
        if invalid := [lease for lease in leases if not isinstance(lease, int)]:
            raise ValueError(f"leases: {invalid[0]!r} is not an id; use prefix= to select by key")
        call = partial(self.admin.call, require_leader(self))
        chosen = {
            lease.ID for lease in call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()).leases
        }
        if unknown := set(leases) - chosen:
            raise FaultMissed(f"there is no lease {min(unknown):016x}")
        chosen = set(leases) or chosen
        if prefix:
            key = encoded(prefix)
            request = rpc_pb2.RangeRequest(key=key, range_end=prefix_end(key), keys_only=True)
            chosen &= {pair.lease for pair in call("KV/Range", request).kvs}
        hits = 0
        if chosen:  # registered first, so that a report shows it before its effects
            detail = f"{min(chosen):016x}"
            if len(chosen) > 1:
                detail += f" and {len(chosen) - 1:,} more"
            injection = self.injections.add(
                "expire-lease", [], detail, unit="lease", hits=lambda: hits
            )
        for lease in sorted(chosen):
            if revoke(call, lease):
                hits += 1
        if not hits:
            where = f" on a key with the prefix {prefix!r}" if prefix else ""
            raise FaultMissed(f"there is no lease{where}")
        return injection

    def nospace(self) -> Injection:
        """Raise the NOSPACE alarm: puts and lease grants fail, while reads and deletes work."""
        leader = require_leader(self)
        member_id = self.status(leader, START_S).header.member_id

        def alarm(number: int, action: str, member: int = member_id) -> Any:
            request = rpc_pb2.AlarmRequest(action=action, memberID=member, alarm="NOSPACE")
            return self.admin.call(number, "Maintenance/Alarm", request).alarms

        def disarm() -> None:
            leader = self.leader()
            for each in alarm(leader, "GET", 0):
                alarm(leader, "DEACTIVATE", each.memberID)

        def undo() -> None:
            if (
                sum(fault.name == "nospace" for fault in self.faults) == 1
            ):  # the last one disarms all
                retry(disarm, START_S, "the NOSPACE alarm is disarmed")

        alarms: list[Any] = []
        register = partial(
            self.injections.add, "nospace", [], unit="alarm", hits=lambda: len(alarms), undo=undo
        )
        try:
            alarms += alarm(leader, "ACTIVATE")
        except grpc.RpcError as error:
            if error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE):
                register()  # the alarm may be raised all the same
            raise
        return register().wait(0)


def require_leader(cluster: BaseCluster) -> int:
    """Return the leader, waiting for an election if necessary. Raises FaultMissed."""
    try:
        return cluster.leader(ELECTION_S)
    except NotInTime:
        raise FaultMissed("the cluster has no leader that a majority follows") from None


def call_proxy(cluster: BaseCluster) -> Control:
    """Return the proxy for calls. Raises FaultUnavailable."""
    if cluster.calls is None:
        raise FaultUnavailable("call_faults")
    return cluster.calls


def falling_behind(cluster: BaseCluster, prefix: str | bytes) -> FallingBehind:
    leader = partial(require_leader, cluster)
    return FallingBehind(call_proxy(cluster), cluster.injections, cluster.admin, leader, prefix)
