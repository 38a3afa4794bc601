"""A user's token on one member, which is replaced whenever the member refuses it."""

import asyncio

from kvstore.client import Rpcs
from kvstore.cluster.credentials.admin import Metadata
from kvstore.pb import rpc_pb2


class Login:
    """Logs in on demand. Concurrent callers share one token, and one call for a new one."""

    def __init__(self, rpcs: Rpcs, name: str, password: str) -> None:
        self._rpcs = rpcs
        self._request = rpc_pb2.AuthenticateRequest(name=name, password=password)
        self._metadata: Metadata = ()
        self._lock = asyncio.Lock()

    async def metadata(self) -> Metadata:
        """Return the metadata with the token. Raises grpc.RpcError; the caller sets a timeout."""
        async with self._lock:
            if not self._metadata:
                response = await self._rpcs["Auth/Authenticate"](self._request)
                self._metadata = (("token", response.token),)
            return self._metadata

    def discard(self, refused: Metadata) -> None:
        if self._metadata is refused:
            self._metadata = ()
