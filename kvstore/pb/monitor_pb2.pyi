from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Phase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    UNARY: _ClassVar[Phase]
    OPENED: _ClassVar[Phase]
    REQUEST: _ClassVar[Phase]
    CLOSED: _ClassVar[Phase]
UNARY: Phase
OPENED: Phase
REQUEST: Phase
CLOSED: Phase

class MonitorRequest(_message.Message):
    __slots__ = ("values", "watches")
    VALUES_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    values: bool
    watches: bool
    def __init__(self, values: _Optional[bool] = ..., watches: _Optional[bool] = ...) -> None: ...

class Calls(_message.Message):
    __slots__ = ("phase", "time", "seconds", "path", "user", "address", "code", "error", "request", "response", "request_bytes", "response_bytes")
    PHASE_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    SECONDS_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    REQUEST_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    REQUEST_BYTES_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_BYTES_FIELD_NUMBER: _ClassVar[int]
    phase: _containers.RepeatedScalarFieldContainer[Phase]
    time: _containers.RepeatedScalarFieldContainer[float]
    seconds: _containers.RepeatedScalarFieldContainer[float]
    path: _containers.RepeatedScalarFieldContainer[str]
    user: _containers.RepeatedScalarFieldContainer[str]
    address: _containers.RepeatedScalarFieldContainer[str]
    code: _containers.RepeatedScalarFieldContainer[int]
    error: _containers.RepeatedScalarFieldContainer[str]
    request: _containers.RepeatedScalarFieldContainer[bytes]
    response: _containers.RepeatedScalarFieldContainer[bytes]
    request_bytes: _containers.RepeatedScalarFieldContainer[int]
    response_bytes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, phase: _Optional[_Iterable[_Union[Phase, str]]] = ..., time: _Optional[_Iterable[float]] = ..., seconds: _Optional[_Iterable[float]] = ..., path: _Optional[_Iterable[str]] = ..., user: _Optional[_Iterable[str]] = ..., address: _Optional[_Iterable[str]] = ..., code: _Optional[_Iterable[int]] = ..., error: _Optional[_Iterable[str]] = ..., request: _Optional[_Iterable[bytes]] = ..., response: _Optional[_Iterable[bytes]] = ..., request_bytes: _Optional[_Iterable[int]] = ..., response_bytes: _Optional[_Iterable[int]] = ...) -> None: ...

class WatchStream(_message.Message):
    __slots__ = ("user", "address", "sent_bytes", "key", "range_end", "behind")
    USER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    RANGE_END_FIELD_NUMBER: _ClassVar[int]
    BEHIND_FIELD_NUMBER: _ClassVar[int]
    user: str
    address: str
    sent_bytes: int
    key: _containers.RepeatedScalarFieldContainer[bytes]
    range_end: _containers.RepeatedScalarFieldContainer[bytes]
    behind: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, user: _Optional[str] = ..., address: _Optional[str] = ..., sent_bytes: _Optional[int] = ..., key: _Optional[_Iterable[bytes]] = ..., range_end: _Optional[_Iterable[bytes]] = ..., behind: _Optional[_Iterable[int]] = ...) -> None: ...

class MonitorResponse(_message.Message):
    __slots__ = ("member_id", "time", "calls", "waiting", "lost", "watches")
    MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    LOST_FIELD_NUMBER: _ClassVar[int]
    WATCHES_FIELD_NUMBER: _ClassVar[int]
    member_id: int
    time: float
    calls: Calls
    waiting: int
    lost: int
    watches: _containers.RepeatedCompositeFieldContainer[WatchStream]
    def __init__(self, member_id: _Optional[int] = ..., time: _Optional[float] = ..., calls: _Optional[_Union[Calls, _Mapping]] = ..., waiting: _Optional[int] = ..., lost: _Optional[int] = ..., watches: _Optional[_Iterable[_Union[WatchStream, _Mapping]]] = ...) -> None: ...
