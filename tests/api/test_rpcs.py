"""The table of RPCs."""

import pytest

from kvstore.api.rpcs import find_rpc
from kvstore.pb import rpc_pb2


def test_an_rpc_is_found_with_its_messages() -> None:
    assert find_rpc("KV/Put").path == "/etcdserverpb.KV/Put"
    assert find_rpc("KV/Put").request is rpc_pb2.PutRequest
    assert find_rpc("grpc.health.v1.Health/Watch").server_streaming
    with pytest.raises(KeyError):
        find_rpc("KV/Pot")
