"""`AsyncClient`. `Client` runs the same methods on threads."""

import contextlib
import copy
import math
import os
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar, Self, Unpack
from weakref import WeakKeyDictionary

from google.protobuf.message import Message

from kvstore.api.rpcs import find_rpc
from kvstore.client import json_values, worker
from kvstore.client.admin import AsyncAdmin
from kvstore.client.calls import shielded
from kvstore.client.channels import Options, Tls
from kvstore.client.connection import Connection
from kvstore.client.dialer import Member
from kvstore.client.election import AsyncElection
from kvstore.client.errors import Compacted, cancellation
from kvstore.client.fields import EventFields, WatchFields
from kvstore.client.green import require_streams
from kvstore.client.history import read_history
from kvstore.client.json_values import AsyncJson
from kvstore.client.lease import TTL_S, AsyncLease, Leases
from kvstore.client.lock import AsyncLock
from kvstore.client.mirror import AsyncMirror
from kvstore.client.namespace import Namespace
from kvstore.client.policy import OTHER, policy_of
from kvstore.client.recipes import barrier, semaphore
from kvstore.client.recipes.queue import AsyncQueue
from kvstore.client.recipes.registration import AsyncRegistration
from kvstore.client.resource import Resource, opening
from kvstore.client.runtime import Metadata, Runtime, log
from kvstore.client.settings import UNSET, Settings, base_settings
from kvstore.client.snapshot import read_snapshot
from kvstore.client.stream import first_response
from kvstore.client.subclasses import refuse_override_of_call
from kvstore.client.tasks import Tasks
from kvstore.client.timeouts import CallTimeout
from kvstore.client.users import AsyncUsers
from kvstore.client.values import Data, Event, decode, encode, with_range
from kvstore.client.watch import Watch
from kvstore.client.watcher import AsyncWatcher, open_watcher
from kvstore.pb import rpc_pb2


class AsyncClient(AsyncAdmin, AsyncUsers, Resource):
    """A client of one cluster, for the tasks of one event loop.

    It has the methods of `Client`, whose docstrings give the details.
    """

    _runtime: ClassVar[Callable[[], Runtime]] = Tasks

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        tls: Tls | None = None,
        user: str = "",
        password: str = "",
        timeout_s: float | None = UNSET,
        dial_timeout_s: float = UNSET,
        options: Options = (),
    ) -> None:
        """The constructor only checks the settings; the first call connects.

        Args:
            endpoints: a list or a comma-separated string. If you omit it, the client reads the
                endpoints from the ``ETCDCTL_*`` environment variables. Those variables then also
                supply defaults for the other arguments.
            tls: the certificate files, as a `Tls`.
            user: log in as this user. The client renews its token as needed.
            timeout_s: the time allowed for a request, by default 5 s. None means no limit.
            dial_timeout_s: the time after which an unresponsive member is skipped, by default 2 s.
            options: grpcio channel options, which override the client's own.

        Raises:
            InvalidSetting: an endpoint, a variable or a certificate file is malformed, or the
                password would travel in plain text although there are settings for TLS.
            OSError: a certificate file cannot be read.
        """
        base = base_settings(endpoints, os.environ, tls)
        if timeout_s is None:
            timeout_s = math.inf
        settings = Settings(
            base.endpoints,
            tls or base.tls,
            user or base.user,
            password or base.password,
            base.timeout_s if timeout_s is UNSET else timeout_s,
            base.dial_timeout_s if dial_timeout_s is UNSET else dial_timeout_s,
            tuple((dict(base.options) | dict(options)).items()),
            base.ignored_tls,
            is_from_environment=endpoints is None,
        )
        self._use(Connection(settings, type(self)._runtime()))

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        refuse_override_of_call(cls, AsyncClient)

    def _use(self, connection: Connection) -> None:
        self._origin = connection
        self._first_leases = Leases(connection)
        self._inner_leases: WeakKeyDictionary[Leases, None] = WeakKeyDictionary()
        """The leases of this client's namespaces, at any depth."""
        self._outer: tuple[AsyncClient, ...] = ()

    def namespace(self, prefix: Data) -> Self:
        """Return a client that adds a prefix to every key, and strips it from the results."""
        if not encode(prefix, "prefix"):
            raise ValueError("the prefix must not be empty")
        inner = copy.copy(self)
        inner._use(Namespace(self._connection, encode(prefix)))
        inner._outer = (*self._outer, self)
        for client in inner._outer:
            client._inner_leases[inner._first_leases] = None
        return inner

    @property
    def json(self) -> AsyncClientJson:
        """`put`, `value`, `update`, `mirror` and `queue` with JSON values."""
        return AsyncClientJson(self)

    @property
    def _leases(self) -> Leases:
        return self._first_leases.in_this_process()

    async def call(self, name: str, request: Any, timeout_s: float | None = None) -> Any:
        """Send a message from `kvstore.pb.rpc_pb2` to an RPC such as ``KV/Put``.

        The other methods do not go through this one. So a subclass that overrides it is refused
        with TypeError when it is defined. To see or block all requests, use a gRPC interceptor.

        Returns:
            the response. A streaming RPC other than ``Lease/LeaseKeepAlive`` returns grpcio's own
            iterator instead. That iterator does not switch to another member after a failure.

        Raises:
            KeyError: no RPC has this name.
        """
        try:
            rpc = find_rpc(name)
            connection = self._connection
        except KeyError:
            raise KeyError(f"there is no RPC {name!r}; names look like 'KV/Put'") from None
        connection.require_confined(name)
        if name == "Lease/LeaseKeepAlive" and isinstance(request, rpc.request):
            send: Any = partial(first_response, connection, name, request)
        elif rpc.client_streaming and isinstance(request, Message):
            raise TypeError(f"{name} is a stream: use events() or watch()")
        elif rpc.server_streaming:

            async def attempt(member: Member, metadata: Metadata, limit_s: float) -> Any:
                require_streams()
                stub = member.stub(name)
                begin = partial(stub, request, timeout=CallTimeout(limit_s), metadata=metadata)
                call = connection.runtime.stream(begin)
                member.hold()
                call.add_done_callback(lambda _: member.release())
                worker.on_cancel(call.cancel)
                return shielded(call)

            return await connection.fail_over(attempt, OTHER, timeout_s)
        elif isinstance(request, Message):
            send = partial(connection.unary, name, request)
        else:
            raise TypeError(f"{name} takes a {rpc.request.__name__}, not {type(request).__name__}")
        policy = policy_of(name, request)
        return await connection.fail_over(send, policy, timeout_s)

    @opening
    async def events[AnyStr: (str, bytes)](
        self,
        key: AnyStr,
        *,
        prefix: bool = False,
        start_revision: int = 0,
        **fields: Unpack[EventFields],
    ) -> AsyncWatcher[AnyStr]:
        """Watch a key or range from now on, or from `start_revision`."""
        keys = with_range(key, prefix, fields)
        return await open_watcher(self._connection, key, start_revision=start_revision, **keys)

    async def watch(
        self, /, key: Data, *, prefix: bool = False, **fields: Unpack[WatchFields]
    ) -> AsyncGenerator[rpc_pb2.WatchResponse]:
        """Yield etcd's raw watch responses. Most callers want `events` instead.

        The watch starts at the first iteration, and resumes after outages. If the server cancels
        the watch, the last response has `canceled` set, and the client logs a warning.
        """
        watch = Watch(self._connection, **with_range(key, prefix, fields))
        try:
            response = await watch.open()
            yield response
            while not response.canceled:
                response = await watch.read()
                if response.watch_id != -1 or response.canceled:  # skip requested progress
                    yield response
        finally:
            watch.close()
        reason = cancellation(response.cancel_reason, response.compact_revision)
        log.warning("the server canceled the watch of %r: %s", key, reason)

    @opening
    async def mirror[AnyStr: (str, bytes)](self, prefix: AnyStr) -> AsyncMirror[AnyStr]:
        """Return a mapping of the keys under a prefix, which stays current until it is closed."""
        mirror = AsyncMirror(self._connection, prefix)
        await mirror._start()
        return mirror

    async def history[AnyStr: (str, bytes)](
        self, key: AnyStr, *, timeout_s: float = 30
    ) -> list[Event[AnyStr]]:
        """Return a key's values and deletions, oldest first, back to the last compaction.

        Two limits apply if the key does not currently exist. A call through ``etcd grpc-proxy``
        times out. On etcd before 3.5.13, the caller needs permission to watch all keys.

        Raises:
            Unavailable: the history was not complete after `timeout_s`.
        """
        # On an old server, `read_history` watches all keys, so it must bypass any namespace.
        connection, whole_key = self._connection.outermost(encode(key))
        events = await read_history(connection, decode(whole_key, key), timeout_s)
        return [replace(event, key=key) for event in events] if self._outer else events

    @opening
    async def lease(self, ttl: float = TTL_S, *, renew: bool = True) -> AsyncLease:
        """Grant a lease of `ttl` seconds. With `renew`, it lives until it or the client closes."""
        return await self._leases.grant(ttl, renew=renew)

    @opening
    async def lock(
        self, name: Data, *, ttl: float = TTL_S, timeout_s: float | None = None
    ) -> AsyncLock:
        """Wait for a lock and return it. Raises LockTimeout; ``timeout_s=0`` tries once."""
        return await AsyncLock._acquire(self._leases, name, b"", ttl, timeout_s)

    def election[AnyStr: (str, bytes)](
        self, name: AnyStr, *, ttl: float = TTL_S
    ) -> AsyncElection[AnyStr]:
        """Return an election. A leader that dies is replaced after `ttl` seconds."""
        return AsyncElection(self._leases, name, ttl)

    @opening
    async def semaphore(
        self, name: Data, limit: int, *, ttl: float = TTL_S, timeout_s: float | None = None
    ) -> AsyncLock:
        """Like `lock`, but `limit` callers may hold it at once."""
        return await semaphore.acquire(self, name, limit, ttl, timeout_s)

    async def barrier(
        self,
        name: Data,
        parties: int,
        *,
        party: Data | None = None,
        ttl: float = TTL_S,
        timeout_s: float | None = None,
    ) -> None:
        """Wait until `parties` callers have arrived. The next caller then begins a new round.

        Args:
            party: a name that is unique to this caller, by which the barrier recognizes it after a
                restart. Without a name, a process that restarts within `ttl` seconds and calls
                `barrier` again counts as two callers.

        Raises:
            BarrierBroken: another waiting caller died or gave up, or this caller lost its lease.
            LockTimeout: too few callers arrived within `timeout_s`.
            ValueError: the other callers passed a different number of `parties`, or a key that no
                party wrote is in the way.
        """
        await barrier.wait(self, name, parties, party, ttl, timeout_s)

    def queue[AnyStr: (str, bytes)](
        self, name: AnyStr, *, ttl: float = TTL_S
    ) -> AsyncQueue[AnyStr]:
        """Return a job queue. If a worker dies, its job is requeued after `ttl` seconds."""
        dump = partial(encode, what="payload")
        return AsyncQueue(self, name, ttl, lambda _, data: decode(data, name), dump)

    @opening
    async def register(
        self, key: Data, value: Data = b"", *, ttl: float = TTL_S
    ) -> AsyncRegistration:
        """Keep a key until the registration is closed, or until `ttl` seconds after a crash."""
        return await AsyncRegistration(self, key, value, ttl)._start()

    async def status(self) -> rpc_pb2.StatusResponse:
        """Return the connected member's status, with `leader`, `version` and `dbSize`."""
        request = rpc_pb2.StatusRequest()
        response: rpc_pb2.StatusResponse = await self._send("Maintenance/Status", request)
        return response

    async def members(self) -> list[rpc_pb2.Member]:
        """Return the connected member's list of all members, each with `ID`, `name` and URLs."""
        return list((await self._send("Cluster/MemberList", rpc_pb2.MemberListRequest())).members)

    async def compact(self, revision: int, *, physical: bool = False) -> None:
        """Discard the history before a revision. Repeating a compaction is not an error.

        Args:
            physical: return only after the old versions have been removed from the database.

        Raises:
            InvalidRequest: the revision is in the future.
        """
        request = rpc_pb2.CompactionRequest(revision=revision, physical=physical)
        with contextlib.suppress(Compacted):
            await self._send("KV/Compact", request)

    def snapshot(self, *, require_leader: bool = True) -> AsyncGenerator[rpc_pb2.SnapshotResponse]:
        """Yield a member's snapshot in chunks. To save it, append each chunk's `blob` to a file.

        Args:
            require_leader: use only a member that has a leader. A member of kvstore then also
                catches up with its leader first. Pass False to rescue the data of a member without
                a quorum, which may be stale.

        Raises:
            Unavailable: the download was interrupted, so the file is incomplete.
        """
        return read_snapshot(self._connection, require_leader)

    async def close(self) -> None:
        """Release locks and self-renewing leases, end watches, and close the channels."""
        await super().close()

    async def _close(self) -> None:
        # After a cancellation, the connection stays open for the attempt that `finish` starts.
        try:
            for leases in (*self._inner_leases, self._first_leases):
                await leases.in_this_process().close()
        except Exception:
            await self._connection.close()
            raise
        await self._connection.close()


class AsyncClientJson(AsyncJson):
    """A client's `json` attribute, which encodes and decodes values as JSON."""

    _kv: AsyncClient

    @opening
    async def mirror(self, prefix: Data) -> AsyncMirror[Any]:
        """Return a mapping of the keys under a prefix, which stays current until it is closed."""
        like: Any = prefix
        mirror: AsyncMirror[Any] = await self._kv.mirror(like)
        mirror._load = json_values.load
        return mirror

    def queue(self, name: Data, *, ttl: float = TTL_S) -> AsyncQueue[Any]:
        """Return a job queue. If a worker dies, its job is requeued after `ttl` seconds."""
        return AsyncQueue(self._kv, name, ttl, json_values.load, json_values.dump)
