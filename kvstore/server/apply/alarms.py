"""The replicated alarms: which members reported NOSPACE or CORRUPT, and what is refused meanwhile.

Log entries raise and disarm alarms, so every member refuses the same requests (MNT-08). This module
never looks at the member's own disk or configuration. The trade-off: one damaged or full member
stops the writes of the whole cluster, but members never diverge because of it.

Layout of the backend's ALARMS table: key = alarm type u32 big-endian | member id u64 big-endian,
value = the serialized ``etcdserverpb.AlarmMember``. A scan returns alarms in the order of GET.
"""

import logging
import struct
from typing import Final

from kvstore.api.errors import CORRUPT, NO_SPACE, EtcdError
from kvstore.pb import rpc_pb2
from kvstore.pb.rpc_pb2 import AlarmRequest
from kvstore.server.apply import freed_space
from kvstore.server.storage.backend.contract import ALARMS, Backend

log = logging.getLogger("member")

TYPES: Final = (rpc_pb2.NOSPACE, rpc_pb2.CORRUPT)
"""The known alarms. (etcd 3.5 ends its process if any other is raised.)"""

ADVICE: Final[dict[int, str]] = {
    rpc_pb2.NOSPACE: "a database has reached its quota, so the cluster refuses puts: compact,"
    " defragment every member, then run 'kvstore alarm disarm'",
    rpc_pb2.CORRUPT: "a member's data is damaged or differs, so the cluster refuses writes: do what"
    " 'kvstore status' says, then run 'kvstore alarm disarm'",
}

_KEY: Final = struct.Struct(">IQ")


class Alarms:
    """The raised alarms. Anyone may read them; only applied entries change them.

    Attributes:
        nospace, corrupt: whether any member has that alarm.
        raised: whether there is any alarm: a single check for the hot path.
    """

    __slots__ = ("_active", "_backend", "corrupt", "nospace", "raised")

    def __init__(self, backend: Backend) -> None:
        """Load the alarms from `backend`. Raises CorruptBackend."""
        self._active: set[tuple[int, int]] = set()
        self.restore(backend)

    def restore(self, backend: Backend) -> None:
        """Load all alarms again, after a snapshot replaced the backend."""
        self._backend = backend
        self._update({_KEY.unpack(key) for key, _ in backend.scan(ALARMS, b"", None)})

    def active(self, alarm: int = rpc_pb2.NONE) -> list[tuple[int, int]]:
        """Return sorted (member id, alarm type) pairs, for the type `alarm` or for all types."""
        return [
            (member_id, kind)
            for kind, member_id in sorted(self._active)
            if alarm in (rpc_pb2.NONE, kind)
        ]

    def has(self, member_id: int, alarm: int) -> bool:
        return (alarm, member_id) in self._active

    def refuse(self, *, grows: bool) -> None:
        """Refuse a write if a raised alarm forbids it (MNT-09..11). Only called if any is raised.

        Args:
            grows: whether the request puts a key or grants a lease; NOSPACE refuses only those.

        Raises:
            EtcdError: CORRUPT, NO_SPACE.
        """
        if self.corrupt:
            raise EtcdError(CORRUPT)
        if grows and self.nospace:
            raise EtcdError(NO_SPACE)

    def apply(self, request: AlarmRequest) -> list[tuple[int, int]]:
        """Carry out an Alarm request and return the alarms to answer with (MNT-05..07).

        An unknown type or action does nothing. Such a request is refused before it is proposed; if
        it is in the log anyway, every member must ignore it.
        """
        member_id = request.memberID
        alarm = request.alarm
        if request.action == AlarmRequest.GET:
            return self.active(alarm)
        if request.action == AlarmRequest.ACTIVATE and alarm in TYPES:
            self._activate(member_id, alarm)
            return [(member_id, alarm)]
        if request.action == AlarmRequest.DEACTIVATE and self.has(member_id, alarm):
            self._deactivate(member_id, alarm)
            return [(member_id, alarm)]
        return []

    def _activate(self, member_id: int, alarm: int) -> None:
        if self.has(member_id, alarm):
            return
        member = rpc_pb2.AlarmMember(memberID=member_id, alarm=rpc_pb2.AlarmType.Name(alarm))
        self._backend.put(ALARMS, _KEY.pack(alarm, member_id), member.SerializeToString())
        self._update(self._active | {(alarm, member_id)})

    def _deactivate(self, member_id: int, alarm: int) -> None:
        self._backend.delete(ALARMS, _KEY.pack(alarm, member_id))
        self._update(self._active - {(alarm, member_id)})
        if alarm == rpc_pb2.NOSPACE and not self.nospace:
            freed_space.forget(self._backend)

    def _update(self, active: set[tuple[int, int]]) -> None:
        """Replace the set of alarms and log each change."""
        for alarm, member_id in sorted(active ^ self._active):
            fields = {"alarm": rpc_pb2.AlarmType.Name(alarm), "from": f"{member_id:x}"}
            if (alarm, member_id) in active:
                log.warning("alarm raised", extra={**fields, "advice": ADVICE[alarm]})
            else:
                log.warning("alarm disarmed", extra=fields)
        self._active = active
        kinds = {kind for kind, _ in self._active}
        self.nospace = rpc_pb2.NOSPACE in kinds
        self.corrupt = rpc_pb2.CORRUPT in kinds
        self.raised = bool(kinds)


def alarm_text(member_id: int, alarm: int) -> str:
    """Format an alarm for Status (MNT-03): omit id 0, and end each field with a space."""
    member = f"memberID:{member_id} " if member_id else ""
    return f"{member}alarm:{rpc_pb2.AlarmType.Name(alarm)} "
