"""The Lease service.

Grants and revocations go through the log. Only the leader knows when leases expire, so it answers
renewals and queries for the remaining time, over the peer connection (LSE-08, LSE-16).

A keep-alive stream keeps reading requests while renewals are in flight, and answers them in order
(LSE-05).
"""

from collections.abc import Awaitable
from functools import lru_cache, partial

from kvstore.api.errors import LEADER_CHANGED, LEASE_TTL_TOO_LARGE, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.server.apply.quota import LEASE_COST_BYTES
from kvstore.server.client_port.calls import Call
from kvstore.server.client_port.pipelined import Batch
from kvstore.server.containment import contain
from kvstore.server.lease.lessor import MAX_TTL_S
from kvstore.server.mvcc.keyvalue import varint
from kvstore.server.mvcc.steps import in_one_slice
from kvstore.server.node.request import Kind
from kvstore.server.services.core import Core
from kvstore.server.services.peer_calls import PeerCalls, PeerMethod, ask_leader
from kvstore.server.services.renewals import Renewal, Renewals

CACHED_RESPONSES = 10_000
"""Number of encoded keep-alive responses that are cached: 2 MB at most."""


@lru_cache(maxsize=CACHED_RESPONSES)
def _encode_renewal(lease_id: int, ttl: int) -> bytes:
    """Return a LeaseKeepAliveResponse without its header. Clients renew the same leases again and
    again, and a long id takes a microsecond to encode."""
    return b"".join((b"\x10", varint(lease_id), b"\x18", varint(ttl)))


class LeaseService:
    def __init__(self, core: Core, calls: PeerCalls) -> None:
        self._core = core
        self._renewals = Renewals(core, calls)
        calls.register(PeerMethod.LEASE_TIME_TO_LIVE, self._local_time_to_live)

    def lease_grant(self, call: Call, request: rpc_pb2.LeaseGrantRequest) -> Awaitable[bytes]:
        core = self._core
        if core.member.quota.exceeded(LEASE_COST_BYTES):
            return core.no_space()
        if request.TTL > MAX_TTL_S:
            raise EtcdError(LEASE_TTL_TOO_LARGE)
        # Fix the TTL and id before proposing, so that all members agree on them (LSE-01, LSE-03).
        request.TTL = core.lessor.raised(request.TTL)
        if not request.ID:
            request.ID = core.lessor.pick_id(core.random)
        return core.propose(Kind.LEASE_GRANT, request.SerializeToString(), call)

    def lease_revoke(self, call: Call, request: rpc_pb2.LeaseRevokeRequest) -> Awaitable[bytes]:
        return self._core.propose(Kind.LEASE_REVOKE, request.SerializeToString(), call)

    async def lease_leases(self, call: Call, request: rpc_pb2.LeaseLeasesRequest) -> bytes:
        core = self._core
        await core.try_to_catch_up()
        return await core.reader.run(call, partial(in_one_slice, lambda: self._list(call, request)))

    def _list(self, call: Call, request: rpc_pb2.LeaseLeasesRequest) -> bytes:
        core = self._core
        core.callers.check(call, request)
        response = rpc_pb2.LeaseLeasesResponse(
            leases=[rpc_pb2.LeaseStatus(ID=lease_id) for lease_id in core.lessor.ids()]
        )
        return core.header(core.store.revision) + response.SerializeToString()

    async def lease_time_to_live(
        self, call: Call, request: rpc_pb2.LeaseTimeToLiveRequest
    ) -> bytes:
        core = self._core
        body = await ask_leader(
            core,
            PeerMethod.LEASE_TIME_TO_LIVE,
            request.SerializeToString(),
            self._local_time_to_live,
        )
        if request.keys:
            await core.admit(call, request)
            core.callers.check_keys(call, rpc_pb2.LeaseTimeToLiveResponse.FromString(body).keys)
        return core.header(core.store.revision) + body

    def lease_keep_alive(self, call: Call, batch: Batch) -> None:
        """Answer each request in order (LSE-05). A half-close ends the stream (LSE-15)."""
        # Read the revision before renewing: a success then never shows a revision at which
        # the lease was already revoked (LSE-07).
        respond = partial(contain, call, self._respond, batch, self._core.store.revision)
        renewal = self._renewals.begin([request.ID for request in batch.requests], respond)
        batch.on_cancel = partial(self._renewals.forget, renewal)

    def _respond(self, batch: Batch, revision: int, outcome: Renewal | Exception) -> None:
        if isinstance(outcome, Exception):
            batch.reply(outcome)
            return
        head = self._core.header(revision)
        pairs = zip(outcome.ids, outcome.ttls, strict=True)
        batch.reply([head + _encode_renewal(*pair) for pair in pairs])

    # The leader's side.

    async def _local_time_to_live(self, payload: bytes) -> bytes:
        core = self._core
        request = rpc_pb2.LeaseTimeToLiveRequest.FromString(payload)
        await core.read_index()
        await core.scheduler.turn()
        return await core.between_entries(partial(self._time_to_live, request))

    def _time_to_live(self, request: rpc_pb2.LeaseTimeToLiveRequest) -> bytes:
        core = self._core
        if not core.lessor.exists(request.ID):
            return rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1).SerializeToString()
        if not core.lessor.is_primary:
            raise EtcdError(LEADER_CHANGED)
        response = rpc_pb2.LeaseTimeToLiveResponse(
            ID=request.ID,
            TTL=core.lessor.remaining(request.ID, core.loop.time()),
            grantedTTL=core.lessor.ttl(request.ID),
            keys=core.lessor.keys(request.ID) if request.keys else (),
        )
        return response.SerializeToString()
