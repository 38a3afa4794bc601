"""Convert log entries and tables from format 1, which version 0.1.0 wrote.

Members stop at different log positions. So applying an entry with 0.1.0 and then converting the
tables must give the same state as converting both and then applying the entry. In format 1:

- An entry's header is ``kind u8 | request id u64``. Requests were never repeated, so a converted
  one belongs to no session, and its id is dropped.
- A lease does not record the index of its grant. All converted leases get index 0, whether they
  come from the tables or from the log. Otherwise members would disagree on which leases expire.
- A grant's TTL was raised to the minimum when it was applied, not when it was proposed.
- The cluster has a version instead of a level.
"""

import struct
from typing import Final

from google.protobuf.message import DecodeError

from kvstore.pb.rpc_pb2 import LeaseGrantRequest
from kvstore.server.lease import encoding
from kvstore.server.membership.changes import encode_level
from kvstore.server.membership.cluster import Cluster
from kvstore.server.node.request import Kind, encode
from kvstore.server.storage.backend.contract import LEASES, META, Backend, store_format
from raft import CONF_CHANGE, ConfChange, Entry, decode_conf_change, encode_conf_change

VERSION: Final = 1

_LEVEL: Final = 1
"""The cluster level that stands for any cluster version."""
_HEADER: Final = struct.Struct(">BQ")
_CHECKPOINT: Final = struct.Struct(">qq")
"""Lease id and remaining seconds."""
_CLUSTER_VERSION = 8
_LEASE_CHECKPOINT = 10
_SAME_BODY: Final = frozenset(
    {
        Kind.PUT,
        Kind.DELETE_RANGE,
        Kind.TXN,
        Kind.COMPACT,
        Kind.LEASE_REVOKE,
        Kind.ALARM,
        Kind.PUBLISH,
        Kind.MEMBER_UPDATE,
        Kind.MEMBER_ADD,
        Kind.MEMBER_REMOVE,
        Kind.MEMBER_PROMOTE,
    }
)
_VERSION_KEY: Final = b"cluster_version"


def convert_entry(entry: Entry, min_ttl_s: int) -> Entry:
    """Return an entry in the current format. Raises ValueError if 0.1.0 did not write it."""
    term, kind, data = entry
    try:
        if kind != CONF_CHANGE:
            return term, kind, _convert_request(data, min_ttl_s)
        old = decode_conf_change(data)
        context = _convert_request(old.context, min_ttl_s)
    except (struct.error, DecodeError) as error:
        raise ValueError(str(error)) from error
    return term, kind, encode_conf_change(ConfChange(old.changes, old.transition, context))


def _convert_request(data: bytes, min_ttl_s: int) -> bytes:
    if not data:
        return data
    kind, _ = _HEADER.unpack_from(data)
    body = data[_HEADER.size :]
    if kind in _SAME_BODY:
        return encode(kind, body)
    if kind == Kind.LEASE_GRANT:
        request = LeaseGrantRequest.FromString(body)
        request.TTL = max(request.TTL, min_ttl_s)
        return encode(Kind.MIGRATED_LEASE_GRANT, request.SerializeToString())
    if kind == _LEASE_CHECKPOINT:
        checkpoints = [(lease, 0, left) for lease, left in _CHECKPOINT.iter_unpack(body)]
        return encode(Kind.LEASE_CHECKPOINT, encoding.encode_checkpoints(checkpoints))
    if kind == _CLUSTER_VERSION:
        return encode(Kind.CLUSTER_LEVEL, encode_level(_LEVEL))
    raise ValueError(f"unknown kind of request: {kind}")


def convert_tables(backend: Backend) -> None:
    """Convert the tables in one commit. Converting them again changes nothing."""
    # The shorter form is still readable, but Maintenance.Hash covers the stored bytes.
    for key, value in backend.scan(LEASES, b"", None):
        backend.put(LEASES, key, encoding.encode_lease(*encoding.decode_lease(key, value)[1:]))
    if backend.get(META, _VERSION_KEY) and (cluster := Cluster.load(backend)):
        cluster.raise_level(_LEVEL)
        backend.delete(META, _VERSION_KEY)
    store_format(backend)
    backend.commit()
