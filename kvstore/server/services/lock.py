"""The Lock service: the oldest key under a name holds the lock (CON-01..08).

No other state is kept, so these locks interoperate with clients that write such keys themselves
(CON-01). A holder whose lease ends loses the lock with its key (CON-14).
"""

from kvstore.api.errors import LOCK_SESSION_EXPIRED, EtcdError
from kvstore.pb import lock_pb2, rpc_pb2
from kvstore.server.apply.checks import check_delete_range
from kvstore.server.client_port.calls import Call
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.queue import WaitQueues, errors_as_unknown


class LockService:
    def __init__(self, core: Core, queues: WaitQueues) -> None:
        self._core = core
        self._queues = queues

    async def lock(self, call: Call, request: lock_pb2.LockRequest) -> bytes:
        """Wait for the lock as long as it takes. A caller that gives up leaves no key (CON-06).

        Raises:
            EtcdError: LOCK_SESSION_EXPIRED if the lease ended during the wait, and other errors
                with their own text and code Unknown (CON-08).
        """
        with errors_as_unknown():
            async with self._queues.joined(call, request.name, request.lease) as waiter:
                header = await self._queues.wait_for_head(waiter)
                if header is None:
                    raise EtcdError(LOCK_SESSION_EXPIRED)
        return header + lock_pb2.LockResponse(key=waiter.key).SerializeToString()

    async def unlock(self, call: Call, request: lock_pb2.UnlockRequest) -> bytes:
        """Delete the key, no matter who calls and whether the key exists (CON-07)."""
        with errors_as_unknown():
            delete = rpc_pb2.DeleteRangeRequest(key=request.key)
            check_delete_range(delete)
            response = rpc_pb2.DeleteRangeResponse.FromString(
                await self._core.propose(Kind.DELETE_RANGE, delete.SerializeToString(), call)
            )
        return lock_pb2.UnlockResponse(header=response.header).SerializeToString()
