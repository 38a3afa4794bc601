"""The client's methods for members, alarms, databases, and leases by their ids."""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import partial
from typing import Any

from kvstore.client.kv import AsyncKV
from kvstore.client.policy import OTHER, READ
from kvstore.client.stream import first_response
from kvstore.pb import rpc_pb2 as pb


class AsyncAdmin(AsyncKV):
    """Each method returns etcd's response."""

    async def add_member(
        self, peer_urls: str | Iterable[str], *, learner: bool = False
    ) -> pb.MemberAddResponse:
        """Announce a member, which must then be started. A learner gets the data but no vote."""
        request = pb.MemberAddRequest(peerURLs=_listed(peer_urls), isLearner=learner)
        return await self._ask("Cluster/MemberAdd", request, pb.MemberAddResponse)

    async def promote_member(self, member_id: int) -> pb.MemberPromoteResponse:
        """Let a learner vote. It must have caught up."""
        request = pb.MemberPromoteRequest(ID=member_id)
        return await self._ask("Cluster/MemberPromote", request, pb.MemberPromoteResponse)

    async def update_member(
        self, member_id: int, peer_urls: str | Iterable[str]
    ) -> pb.MemberUpdateResponse:
        """Change the URLs at which the others reach a member."""
        request = pb.MemberUpdateRequest(ID=member_id, peerURLs=_listed(peer_urls))
        return await self._ask("Cluster/MemberUpdate", request, pb.MemberUpdateResponse)

    async def remove_member(self, member_id: int) -> pb.MemberRemoveResponse:
        """Remove a member for good."""
        request = pb.MemberRemoveRequest(ID=member_id)
        return await self._ask("Cluster/MemberRemove", request, pb.MemberRemoveResponse)

    async def move_leader(self, member_id: int) -> pb.MoveLeaderResponse:
        """Let another member lead. The client must be connected to the leader."""
        request = pb.MoveLeaderRequest(targetID=member_id)
        return await self._ask("Maintenance/MoveLeader", request, pb.MoveLeaderResponse)

    async def list_alarms(self) -> pb.AlarmResponse:
        """Return the alarms of all members."""
        return await self._ask("Maintenance/Alarm", pb.AlarmRequest(), pb.AlarmResponse)

    async def disarm_alarms(self) -> pb.AlarmResponse:
        """Disarm all alarms, and return them."""
        disarmed = pb.AlarmResponse()
        for each in (await self.list_alarms()).alarms:
            request = pb.AlarmRequest(action="DEACTIVATE", memberID=each.memberID, alarm=each.alarm)
            disarmed.alarms.extend((await self._send("Maintenance/Alarm", request)).alarms)
        return disarmed

    async def defragment(self, *, timeout_s: float | None = None) -> pb.DefragmentResponse:
        """Shrink the database of the member in use. By default, there is no time limit."""
        connection = self._connection
        send: Any = partial(connection.unary, "Maintenance/Defragment", pb.DefragmentRequest())
        await self._send("Maintenance/Status", pb.StatusRequest())  # a silent member fails in time
        response: pb.DefragmentResponse = await connection.fail_over(
            send, OTHER, timeout_s or math.inf
        )
        return response

    async def hash_kv(self, revision: int = 0) -> pb.HashKVResponse:
        """Hash the keys and history of the member in use, by default up to its newest revision."""
        request = pb.HashKVRequest(revision=revision)
        return await self._ask("Maintenance/HashKV", request, pb.HashKVResponse)

    async def grant_lease(self, ttl: int) -> pb.LeaseGrantResponse:
        """Grant a lease that nothing renews. Most callers want `lease`."""
        request = pb.LeaseGrantRequest(TTL=ttl)
        return await self._ask("Lease/LeaseGrant", request, pb.LeaseGrantResponse)

    async def renew_lease(self, lease_id: int) -> pb.LeaseKeepAliveResponse:
        """Renew a lease once. The response has the TTL 0 if it has ended."""
        connection, request = self._connection, pb.LeaseKeepAliveRequest(ID=lease_id)
        send = partial(first_response, connection, "Lease/LeaseKeepAlive", request)
        response: pb.LeaseKeepAliveResponse = await connection.fail_over(send, READ)
        return response

    async def revoke_lease(self, lease_id: int) -> pb.LeaseRevokeResponse:
        """End a lease and delete its keys. Raises LeaseLost if it has ended already."""
        request = pb.LeaseRevokeRequest(ID=lease_id)
        return await self._ask("Lease/LeaseRevoke", request, pb.LeaseRevokeResponse)

    async def get_lease(self, lease_id: int, *, keys: bool = False) -> pb.LeaseTimeToLiveResponse:
        """Return the time that a lease has left, which is -1 if it has ended."""
        request = pb.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        return await self._ask("Lease/LeaseTimeToLive", request, pb.LeaseTimeToLiveResponse)

    async def list_leases(self) -> pb.LeaseLeasesResponse:
        """Return the ids of all leases."""
        return await self._ask("Lease/LeaseLeases", pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse)


def _listed(urls: str | Iterable[str]) -> list[str]:
    return [url.strip() for url in urls.split(",")] if isinstance(urls, str) else list(urls)
