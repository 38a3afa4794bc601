"""A client's connection to one member, and the meaning of its errors.

Nothing retries or fails over. Each operation goes to one member once, so its outcome is either
known or honestly unknown. Only a call with a stale token is repeated, as etcd's clients do. If the
refused call had an effect after all, the checkers then see it twice.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from typing import Any, Final

import grpc
import grpc.aio

from jepsen.history import Outcome
from jepsen.rounds.call_log import CallLog
from jepsen.rounds.login import Login
from kvstore.api import errors
from kvstore.api.rpcs import find_rpc
from kvstore.client import OPTIONS, Rpcs, Tls, never_sent
from kvstore.client.credentials import TlsFiles
from kvstore.cluster.credentials.admin import Metadata
from kvstore.cluster.credentials.rpc_errors import STALE_TOKEN, error_text
from kvstore.cluster.credentials.security import ROOT
from kvstore.pb import election_pb2, rpc_pb2

TIMEOUT_S: Final = 7.5
"""Default call timeout. It exceeds the server's, so that server-side timeouts are checked too."""
PROGRESS: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())

_SMALL_WINDOW: Final = (*OPTIONS, ("grpc.http2.bdp_probe", 0))
"""Keeps the flow-control window at 64 KiB. Otherwise gRPC buffers megabytes for a slow reader."""

_DEFINITE_CODES: Final = frozenset(
    {
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.NOT_FOUND,
        grpc.StatusCode.FAILED_PRECONDITION,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.PERMISSION_DENIED,
        grpc.StatusCode.UNAUTHENTICATED,
        grpc.StatusCode.UNIMPLEMENTED,
        grpc.StatusCode.DATA_LOSS,
    }
)
"""Codes that mean "not applied" (RFT-21). DATA_LOSS is the CORRUPT alarm refusing a request."""

_DEFINITE_TEXTS: Final = (
    "etcdserver: too many requests",
    "raft proposal dropped",
    "etcdserver: no leader",
    "etcdserver: leader changed",
)
_DEFINITE_IN_KVSTORE: Final = frozenset(
    (status.code.name, status.message) for status in (errors.NO_SPACE, errors.RESPONSE_TOO_LARGE)
)
"""The remaining refusals of a write. etcd applies the one that crosses its quota (MNT-17)."""

_AS_ROOT: Final = ("Auth/", "Maintenance/", "KV/Compact")
"""The RPCs that an administrator calls (AUT-28)."""
_WAITING: Final = ("v3lockpb.Lock/Lock", "v3electionpb.Election/Campaign")
"""The RPCs that may refuse a token after they have written a key, and so are not repeated."""

_NAMES: Final = {
    "range": "KV/Range",
    "put": "KV/Put",
    "delete": "KV/DeleteRange",
    "txn": "KV/Txn",
    "compact": "KV/Compact",
    "grant": "Lease/LeaseGrant",
    "revoke": "Lease/LeaseRevoke",
    "status": "Maintenance/Status",
    "hash_kv": "Maintenance/HashKV",
    "alarm": "Maintenance/Alarm",
    "defragment": "Maintenance/Defragment",
    "move_leader": "Maintenance/MoveLeader",
    "member_list": "Cluster/MemberList",
    "member_add": "Cluster/MemberAdd",
    "member_remove": "Cluster/MemberRemove",
    "member_promote": "Cluster/MemberPromote",
    "lock": "v3lockpb.Lock/Lock",
    "unlock": "v3lockpb.Lock/Unlock",
    "campaign": "v3electionpb.Election/Campaign",
    "proclaim": "v3electionpb.Election/Proclaim",
    "leader": "v3electionpb.Election/Leader",
    "resign": "v3electionpb.Election/Resign",
}


class Failed(Exception):
    """A call failed.

    Attributes:
        outcome: FAIL if the call certainly had no effect, else INFO.
    """

    def __init__(self, outcome: Outcome, text: str) -> None:
        super().__init__(text)
        self.outcome = outcome


def failed(error: grpc.RpcError, *, is_kvstore: bool = True) -> Failed:
    """Convert a gRPC error to `Failed`, deciding whether the call may have taken effect."""
    code = error.code()
    details = error.details() or ""
    definite = (
        code in _DEFINITE_CODES
        or never_sent(error)
        or any(text in details for text in _DEFINITE_TEXTS)
        or (is_kvstore and (code.name, details) in _DEFINITE_IN_KVSTORE)
    )
    outcome = Outcome.FAIL if definite else Outcome.INFO
    return Failed(outcome, error_text(error))


class Connection:
    """A channel to one member. Calls take the request's fields and raise `Failed`.

    Attributes:
        silent: the member did not answer its last probe, so clients should prefer another.
    """

    def __init__(
        self, name: str, endpoint: str | Any, tls: Tls | None = None, log: CallLog | None = None
    ) -> None:
        """`endpoint` is ``host:port``, or an existing channel such as a simulated one."""
        self._log = log
        self.name = name
        self.silent = False
        self._address = endpoint if isinstance(endpoint, str) else ""
        self._credentials = TlsFiles(tls).credentials() if tls else None
        self._channel: Any = self._dial(OPTIONS) if self._address else endpoint
        self.rpcs = self._rpcs_on(self._channel)
        self._user: Login | None = None
        self._root: Login | None = None

    def _rpcs_on(self, channel: Any) -> Rpcs:
        return self._log.rpcs(channel, self.name) if self._log else Rpcs(channel)

    def _dial(self, options: Any) -> Any:
        if self._credentials is None:
            return grpc.aio.insecure_channel(self._address, options=options)
        return grpc.aio.secure_channel(self._address, self._credentials, options=options)

    def log_in(self, name: str, password: str, root_password: str) -> None:
        """Make all further calls as this user, except those that only root may make."""
        self._user = Login(self.rpcs, name, password)
        self._root = Login(self.rpcs, ROOT, root_password)

    async def open(self, rpc: str, *request: Any, **options: Any) -> Any:
        """Begin a stream with the user's current token. Raises `Failed` if there is none."""
        if self._user:
            options["metadata"] = await _token(self._user, options.get("timeout", TIMEOUT_S))
        return self.rpcs[rpc](*request, **options)

    async def call(self, name: str, /, timeout_s: float = TIMEOUT_S, **fields: Any) -> Any:
        """Call an RPC by its short name or as ``Auth/UserGet``, with the request's fields."""
        request = find_rpc(_NAMES.get(name, name)).request(**fields)
        return await self.send(name, request, timeout_s)

    async def send(self, name: str, request: Any, timeout_s: float = TIMEOUT_S) -> Any:
        """Like `call`, but take a request message instead of its fields."""
        rpc = _NAMES.get(name, name)
        login = self._root if rpc.startswith(_AS_ROOT) else self._user
        if login is None:
            return await self.send_once(rpc, request, timeout=timeout_s)
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        while True:
            token = await _token(login, deadline - clock())
            try:
                return await self.send_once(
                    rpc, request, timeout=deadline - clock(), metadata=token
                )
            except Failed as failure:
                if not str(failure).endswith(STALE_TOKEN):
                    raise
                login.discard(token)
                if rpc in _WAITING or clock() >= deadline:
                    raise

    async def send_once(self, rpc: str, request: Any, **options: Any) -> Any:
        """Call an RPC by its full name, with gRPC's options, and without this connection's user."""
        try:
            return await self.rpcs[rpc](request, **options)
        except grpc.RpcError as error:
            raise failed(error, is_kvstore=self._log is None or self._log.is_kvstore) from None

    async def renew(self, lease: int, timeout_s: float = TIMEOUT_S) -> int:
        """Renew a lease once. Returns the new TTL, or 0 if the lease is gone."""
        call = await self.open("Lease/LeaseKeepAlive", timeout=timeout_s)
        try:
            await write_first(call, rpc_pb2.LeaseKeepAliveRequest(ID=lease))
            response = await call.read()
        except grpc.RpcError as error:
            raise failed(error) from None
        finally:
            call.cancel()
        if response is grpc.aio.EOF:
            raise Failed(Outcome.INFO, "the keepalive stream ended")
        return int(response.TTL)

    async def range_stream(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        """Return the merged parts of a RangeStream, which equal the response of Range (RST-03)."""
        merged = rpc_pb2.RangeResponse()
        call = await self.open("KV/RangeStream", request)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                async for part in call:
                    merged.MergeFrom(part.range_response)
        except grpc.RpcError as error:
            raise failed(error) from None
        except TimeoutError:
            raise Failed(Outcome.INFO, "the stream timed out") from None
        finally:
            call.cancel()
        return merged

    async def watch(self, create: Any, ask_s: float = 0.0) -> AsyncGenerator[Any]:
        """Yield the responses of one watcher on its own stream. Raises `Failed` when it breaks.

        Args:
            ask_s: seconds between progress requests; 0 for none.
        """
        call = await self.open("Watch/Watch")
        progress_task: asyncio.Task[None] | None = None
        try:
            await write_first(call, rpc_pb2.WatchRequest(create_request=create))
            if ask_s:
                progress_task = asyncio.create_task(_ask_for_progress(call, ask_s))
            async for response in call:
                yield response
        except grpc.RpcError as error:
            raise failed(error) from None
        finally:
            if progress_task is not None:
                progress_task.cancel()
            call.cancel()

    async def watches(
        self, requests: AsyncGenerator[Any], *, small_window: bool = False
    ) -> AsyncGenerator[Any]:
        """Send requests on one watch stream, and yield its responses. Raises `Failed`.

        The stream stays open when the requests end, and when its member has no leader.

        Args:
            small_window: use a new channel, on which the server soon feels a slow reader.
        """
        async with contextlib.AsyncExitStack() as stack:
            rpcs = self.rpcs
            if small_window and self._address:
                rpcs = self._rpcs_on(await stack.enter_async_context(self._dial(_SMALL_WINDOW)))
            token = await _token(self._user, TIMEOUT_S) if self._user else ()
            call = rpcs["Watch/Watch"](metadata=token)
            stack.callback(call.cancel)
            stack.callback(asyncio.create_task(_send(call, requests)).cancel)
            try:
                while (response := await call.read()) is not grpc.aio.EOF:
                    if token and response.cancel_reason.endswith(STALE_TOKEN):
                        raise Failed(Outcome.FAIL, response.cancel_reason)
                    yield response
            except grpc.RpcError as error:
                raise failed(error) from None

    async def observe(self, election: bytes) -> AsyncGenerator[Any]:
        """Yield the responses of Observe. Raises `Failed` when the stream breaks."""
        request = election_pb2.LeaderRequest(name=election)
        call = await self.open("v3electionpb.Election/Observe", request)
        try:
            async for response in call:
                yield response
        except grpc.RpcError as error:
            raise failed(error) from None
        finally:
            call.cancel()

    async def close(self) -> None:
        await self._channel.close()


async def _token(login: Login, timeout_s: float) -> Metadata:
    """Return a login's metadata. Raises `Failed`, with the outcome of a call that was not sent."""
    try:
        async with asyncio.timeout(timeout_s):
            return await login.metadata()
    except TimeoutError:
        raise Failed(Outcome.FAIL, "DEADLINE_EXCEEDED: the login timed out") from None
    except grpc.RpcError as error:
        raise Failed(Outcome.FAIL, str(failed(error))) from None


async def write_first(call: Any, request: Any) -> None:
    """Write to a new stream. If the server has already refused it, the next read raises why."""
    with contextlib.suppress(asyncio.InvalidStateError):
        await call.write(request)


async def _send(call: Any, requests: AsyncGenerator[Any]) -> None:
    """Write all requests to a stream. Errors are ignored, since the reader gets them too."""
    with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
        async with contextlib.aclosing(requests):
            async for request in requests:
                await call.write(request)


async def _ask_for_progress(call: Any, period_s: float) -> None:
    """Request watch progress periodically. Errors are ignored, since the reader gets them too."""
    with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
        while True:
            await asyncio.sleep(period_s)
            await call.write(PROGRESS)
