"""The standard gRPC health service."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

from kvstore.api.errors import Code, EtcdError, Status
from kvstore.pb import health_pb2
from kvstore.server.client_port.calls import Call

Send = Callable[[list[bytes]], Awaitable[None]]

_SERVING = health_pb2.HealthCheckResponse.SERVING
_NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING


class HealthService:
    """Health of the whole server; only the empty service name is known (HTP-07)."""

    def __init__(self) -> None:
        self._status = _SERVING
        self._changed = asyncio.Event()

    def set_serving(self, serving: bool) -> None:
        """Set whether this member serves, and notify watchers."""
        status = _SERVING if serving else _NOT_SERVING
        if status != self._status:
            self._status = status
            self._changed.set()
            self._changed = asyncio.Event()

    def check(self, call: Call, request: health_pb2.HealthCheckRequest) -> bytes:
        if request.service:
            raise EtcdError(Status(Code.NOT_FOUND, "unknown service"))
        return health_pb2.HealthCheckResponse(status=self._status).SerializeToString()

    def list(self, call: Call, request: health_pb2.HealthListRequest) -> bytes:
        response = health_pb2.HealthListResponse()
        response.statuses[""].status = self._status
        return response.SerializeToString()

    async def watch(
        self, call: Call, requests: AsyncIterator[health_pb2.HealthCheckRequest], send: Send
    ) -> None:
        """Send the state and each change of it, until the client or the server ends the call."""
        async for request in requests:
            if request.service:  # the protocol keeps the call open, as the service might appear
                unknown = health_pb2.HealthCheckResponse(status="SERVICE_UNKNOWN")
                await send([unknown.SerializeToString()])
                await asyncio.Event().wait()
            while True:
                sent = self._status
                await send([self.check(call, request)])
                while self._status == sent:
                    await self._changed.wait()
