"""Every RPC that a member serves, with its message types, read from the protobuf descriptors."""

from functools import cache
from typing import Final, NamedTuple

from google.protobuf import message_factory
from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import Message

from kvstore.pb import election_pb2, health_pb2, lock_pb2, monitor_pb2, rpc_pb2

_FILES: Final = (rpc_pb2, lock_pb2, election_pb2, health_pb2, monitor_pb2)


class Rpc(NamedTuple):
    """One RPC.

    Attributes:
        path: ``/package.Service/Method``.
        request, response: the message classes.
        client_streaming, server_streaming: whether a call has many requests or many responses.
    """

    path: str
    request: type[Message]
    response: type[Message]
    client_streaming: bool
    server_streaming: bool

    @property
    def name(self) -> str:
        """The method's name without its service."""
        return self.path.rpartition("/")[2]


@cache
def rpcs_of(service: str) -> tuple[Rpc, ...]:
    """Return the RPCs of a service, such as ``KV`` or ``v3lockpb.Lock``. Raises KeyError."""
    if "." not in service:
        service = f"etcdserverpb.{service}"
    services = {s.full_name: s for f in _FILES for s in f.DESCRIPTOR.services_by_name.values()}
    return tuple(_rpc(method) for method in services[service].methods)


@cache
def find_rpc(name: str) -> Rpc:
    """Return an RPC by name, such as ``KV/Put`` or ``v3lockpb.Lock/Lock``. Raises KeyError."""
    service, _, method = name.partition("/")
    return {rpc.name: rpc for rpc in rpcs_of(service)}[method]


def method_names() -> set[str]:
    """Return the names of the RPCs that programs call, such as ``Put``."""
    files = (each for each in _FILES if each is not monitor_pb2)
    services = (service for each in files for service in each.DESCRIPTOR.services_by_name.values())
    return {method.name for service in services for method in service.methods}


def _rpc(method: MethodDescriptor) -> Rpc:
    return Rpc(
        path=f"/{method.containing_service.full_name}/{method.name}",
        request=message_factory.GetMessageClass(method.input_type),
        response=message_factory.GetMessageClass(method.output_type),
        client_streaming=method.client_streaming,
        server_streaming=method.server_streaming,
    )
