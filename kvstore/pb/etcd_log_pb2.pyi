from kvstore.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Record(_message.Message):
    __slots__ = ("type", "crc", "data")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NONE: _ClassVar[Record.Type]
        IDENTITY: _ClassVar[Record.Type]
        ENTRY: _ClassVar[Record.Type]
        HARD_STATE: _ClassVar[Record.Type]
        CRC: _ClassVar[Record.Type]
        SNAPSHOT: _ClassVar[Record.Type]
    NONE: Record.Type
    IDENTITY: Record.Type
    ENTRY: Record.Type
    HARD_STATE: Record.Type
    CRC: Record.Type
    SNAPSHOT: Record.Type
    TYPE_FIELD_NUMBER: _ClassVar[int]
    CRC_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    type: Record.Type
    crc: int
    data: bytes
    def __init__(self, type: _Optional[_Union[Record.Type, str]] = ..., crc: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class Identity(_message.Message):
    __slots__ = ("member_id", "cluster_id")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    cluster_id: int
    def __init__(self, member_id: _Optional[int] = ..., cluster_id: _Optional[int] = ...) -> None: ...

class Entry(_message.Message):
    __slots__ = ("type", "term", "index", "data")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        NORMAL: _ClassVar[Entry.Type]
        CONF_CHANGE: _ClassVar[Entry.Type]
    NORMAL: Entry.Type
    CONF_CHANGE: Entry.Type
    TYPE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    type: Entry.Type
    term: int
    index: int
    data: bytes
    def __init__(self, type: _Optional[_Union[Entry.Type, str]] = ..., term: _Optional[int] = ..., index: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class HardState(_message.Message):
    __slots__ = ("term", "commit")
    TERM_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    term: int
    commit: int
    def __init__(self, term: _Optional[int] = ..., commit: _Optional[int] = ...) -> None: ...

class ConfChange(_message.Message):
    __slots__ = ("type", "member_id", "member_json")
    class Type(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        ADD_VOTER: _ClassVar[ConfChange.Type]
        REMOVE: _ClassVar[ConfChange.Type]
        UPDATE: _ClassVar[ConfChange.Type]
        ADD_LEARNER: _ClassVar[ConfChange.Type]
    ADD_VOTER: ConfChange.Type
    REMOVE: ConfChange.Type
    UPDATE: ConfChange.Type
    ADD_LEARNER: ConfChange.Type
    TYPE_FIELD_NUMBER: _ClassVar[int]
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    MEMBER_JSON_FIELD_NUMBER: _ClassVar[int]
    type: ConfChange.Type
    member_id: int
    member_json: bytes
    def __init__(self, type: _Optional[_Union[ConfChange.Type, str]] = ..., member_id: _Optional[int] = ..., member_json: _Optional[bytes] = ...) -> None: ...

class ConfState(_message.Message):
    __slots__ = ("voters", "learners")
    VOTERS_FIELD_NUMBER: _ClassVar[int]
    LEARNERS_FIELD_NUMBER: _ClassVar[int]
    voters: _containers.RepeatedScalarFieldContainer[int]
    learners: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, voters: _Optional[_Iterable[int]] = ..., learners: _Optional[_Iterable[int]] = ...) -> None: ...

class SnapshotRecord(_message.Message):
    __slots__ = ("index", "term", "conf_state")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    CONF_STATE_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    conf_state: ConfState
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., conf_state: _Optional[_Union[ConfState, _Mapping]] = ...) -> None: ...

class SnapFile(_message.Message):
    __slots__ = ("crc", "snapshot")
    CRC_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_FIELD_NUMBER: _ClassVar[int]
    crc: int
    snapshot: bytes
    def __init__(self, crc: _Optional[int] = ..., snapshot: _Optional[bytes] = ...) -> None: ...

class Snapshot(_message.Message):
    __slots__ = ("v2_store_json", "metadata")
    class Metadata(_message.Message):
        __slots__ = ("conf_state",)
        CONF_STATE_FIELD_NUMBER: _ClassVar[int]
        conf_state: ConfState
        def __init__(self, conf_state: _Optional[_Union[ConfState, _Mapping]] = ...) -> None: ...
    V2_STORE_JSON_FIELD_NUMBER: _ClassVar[int]
    METADATA_FIELD_NUMBER: _ClassVar[int]
    v2_store_json: bytes
    metadata: Snapshot.Metadata
    def __init__(self, v2_store_json: _Optional[bytes] = ..., metadata: _Optional[_Union[Snapshot.Metadata, _Mapping]] = ...) -> None: ...

class V2Request(_message.Message):
    __slots__ = ("method", "path")
    METHOD_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    method: bytes
    path: bytes
    def __init__(self, method: _Optional[bytes] = ..., path: _Optional[bytes] = ...) -> None: ...

class Request(_message.Message):
    __slots__ = ("v2", "range", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke", "alarm", "lease_checkpoint", "auth_enable", "authenticate", "auth_status", "user_get", "user_list", "role_list", "role_get", "cluster_version", "publish")
    V2_FIELD_NUMBER: _ClassVar[int]
    RANGE_FIELD_NUMBER: _ClassVar[int]
    DELETE_RANGE_FIELD_NUMBER: _ClassVar[int]
    TXN_FIELD_NUMBER: _ClassVar[int]
    COMPACTION_FIELD_NUMBER: _ClassVar[int]
    LEASE_GRANT_FIELD_NUMBER: _ClassVar[int]
    LEASE_REVOKE_FIELD_NUMBER: _ClassVar[int]
    ALARM_FIELD_NUMBER: _ClassVar[int]
    LEASE_CHECKPOINT_FIELD_NUMBER: _ClassVar[int]
    AUTH_ENABLE_FIELD_NUMBER: _ClassVar[int]
    AUTHENTICATE_FIELD_NUMBER: _ClassVar[int]
    AUTH_STATUS_FIELD_NUMBER: _ClassVar[int]
    USER_GET_FIELD_NUMBER: _ClassVar[int]
    USER_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_LIST_FIELD_NUMBER: _ClassVar[int]
    ROLE_GET_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    PUBLISH_FIELD_NUMBER: _ClassVar[int]
    v2: V2Request
    range: bytes
    delete_range: _rpc_pb2.DeleteRangeRequest
    txn: _rpc_pb2.TxnRequest
    compaction: _rpc_pb2.CompactionRequest
    lease_grant: _rpc_pb2.LeaseGrantRequest
    lease_revoke: _rpc_pb2.LeaseRevokeRequest
    alarm: _rpc_pb2.AlarmRequest
    lease_checkpoint: bytes
    auth_enable: bytes
    authenticate: bytes
    auth_status: bytes
    user_get: bytes
    user_list: bytes
    role_list: bytes
    role_get: bytes
    cluster_version: bytes
    publish: bytes
    def __init__(self, v2: _Optional[_Union[V2Request, _Mapping]] = ..., range: _Optional[bytes] = ..., delete_range: _Optional[_Union[_rpc_pb2.DeleteRangeRequest, _Mapping]] = ..., txn: _Optional[_Union[_rpc_pb2.TxnRequest, _Mapping]] = ..., compaction: _Optional[_Union[_rpc_pb2.CompactionRequest, _Mapping]] = ..., lease_grant: _Optional[_Union[_rpc_pb2.LeaseGrantRequest, _Mapping]] = ..., lease_revoke: _Optional[_Union[_rpc_pb2.LeaseRevokeRequest, _Mapping]] = ..., alarm: _Optional[_Union[_rpc_pb2.AlarmRequest, _Mapping]] = ..., lease_checkpoint: _Optional[bytes] = ..., auth_enable: _Optional[bytes] = ..., authenticate: _Optional[bytes] = ..., auth_status: _Optional[bytes] = ..., user_get: _Optional[bytes] = ..., user_list: _Optional[bytes] = ..., role_list: _Optional[bytes] = ..., role_get: _Optional[bytes] = ..., cluster_version: _Optional[bytes] = ..., publish: _Optional[bytes] = ...) -> None: ...
