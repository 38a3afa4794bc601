"""Fetches the calls of one member, and reconnects after a failure."""

import asyncio
from dataclasses import replace
from typing import Any, Final

import grpc

from kvstore.client import AsyncClient, AuthenticationFailed, PermissionDenied, parse_endpoints
from kvstore.client.channels import may_get_password
from kvstore.client.dialer import Member
from kvstore.client.endpoints import parse_endpoint
from kvstore.client.errors import Unavailable
from kvstore.client.policy import LOCAL_READ
from kvstore.client.runtime import Metadata
from kvstore.client.settings import Settings
from kvstore.client.stream import Stream
from kvstore.dashboard.monitor.silence import reason_of
from kvstore.pb.monitor_pb2 import MonitorRequest, MonitorResponse

RPC: Final = "kvstorepb.Monitor/Monitor"
RETRY_S: Final = 0.1
RETRY_REFUSED_S: Final = 2.0
"""The pause after a refusal. Each login costs the member a bcrypt."""
LACKS_MONITOR: Final = "the server lacks this feature, which needs kvstore 0.13 or later"
ONLY_ROOT: Final = "only a user with the role root may monitor"
WITHHELD: Final = "the password would travel there without TLS: add its URL to --endpoints"


class Source:
    """One member. `id` is empty until it is known.

    Attributes:
        failure: why the last fetch has failed, or "".
        is_refused: whether the member itself has refused, so that a retry is unlikely to help.
    """

    def __init__(self, settings: Settings, values: bool) -> None:
        self.id = self.name = self.endpoint = self.failure = ""
        self.is_refused = False
        self._settings = settings
        self._values = values
        self._client: AsyncClient | None = None
        self._stream: Stream | None = None
        self._withholds_login = False

    async def fetch(self, *, watches: bool) -> MonitorResponse | None:
        """Return the calls since the last fetch, or None after a failure."""
        request = MonitorRequest(values=self._values, watches=watches)
        if self.failure:
            await asyncio.sleep(RETRY_REFUSED_S if self.is_refused else RETRY_S)
        try:
            if self._stream is None:
                response = await self._open(request)
            else:
                self._stream.send(request)
                response = await self._stream.read()
            if response is None:
                raise Unavailable("the member has ended the stream")
            self.id = self.id or f"{response.member_id:x}"
            if self.id != f"{response.member_id:x}":
                raise Unavailable(f"another member answers at {self.endpoint}")
        except grpc.RpcError as error:
            self._explain(error)
            await self.close()
            return None
        self.failure = ""
        self.is_refused = False
        return response

    async def _open(self, request: MonitorRequest) -> MonitorResponse | None:
        if not self.endpoint:
            raise Unavailable("it has not started yet")
        given = self._settings
        may_log_in = may_get_password(
            parse_endpoint(self.endpoint), parse_endpoints(given.endpoints), given.tls
        )
        self._withholds_login = bool(given.user) and not may_log_in
        # Without a dial timeout, a refused connection is reported at once.
        settings: Any = replace(given, endpoints=self.endpoint, dial_timeout_s=0)
        self._client = AsyncClient(settings if may_log_in else replace(settings, user=""))
        connection = self._client._connection

        async def begin(member: Member, metadata: Metadata, timeout_s: float) -> Any:
            self._stream = Stream(connection, RPC, request, member, metadata)
            return await self._stream.start(timeout_s)

        response: MonitorResponse = await connection.fail_over(begin, LOCAL_READ)
        return response

    def _explain(self, error: grpc.RpcError) -> None:
        self.is_refused = True
        if error.code() is grpc.StatusCode.UNIMPLEMENTED:
            self.failure = LACKS_MONITOR
        elif isinstance(error, AuthenticationFailed) and self._withholds_login:
            self.failure = WITHHELD
        elif isinstance(error, AuthenticationFailed) and self._settings.user:
            self.failure = reason_of(error)
        elif isinstance(error, AuthenticationFailed | PermissionDenied):
            self.failure = f"{ONLY_ROOT}: pass --user root"
        else:
            self.failure = reason_of(error)
            self.is_refused = False

    async def close(self) -> None:
        client, self._client, self._stream = self._client, None, None
        if client is not None:
            await client.close()
