"""The generated messages leave protobuf's default pool to other clients, and can be pickled."""

import os
import subprocess
import sys

import pytest

SCRIPT = """
import importlib, pickle, pkgutil
from google.protobuf import descriptor_pb2, descriptor_pool
import kvstore.pb

def messages(scope, descriptors):
    for name, descriptor in descriptors.items():
        yield getattr(scope, name)
        yield from messages(getattr(scope, name), descriptor.nested_types_by_name)

def register(name, package, message):
    file = descriptor_pb2.FileDescriptorProto(name=name, package=package, syntax="proto3")
    file.message_type.add(name=message)
    descriptor_pool.Default().AddSerializedFile(file.SerializeToString())

register("first.proto", "mvccpb", "KeyValue")
for found in pkgutil.iter_modules(kvstore.pb.__path__):
    if found.name.endswith("_pb2"):
        module = importlib.import_module(f"kvstore.pb.{found.name}")
        for message in messages(module, module.DESCRIPTOR.message_types_by_name):
            assert type(pickle.loads(pickle.dumps(message()))) is message
register("later.proto", "grpc.health.v1", "HealthCheckRequest")

response = kvstore.pb.rpc_pb2.RangeResponse(kvs=[{"key": b"a"}])
assert type(response.kvs[0]) is kvstore.pb.kv_pb2.KeyValue
assert pickle.loads(pickle.dumps(response)) == response
"""


@pytest.mark.medium
@pytest.mark.parametrize("implementation", ["python", "upb"])
def test_others_may_use_the_same_names_and_all_messages_survive_pickling(implementation):
    variables = os.environ | {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": implementation}
    command = (sys.executable, "-Werror", "-c", SCRIPT)
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120)
    assert (done.returncode, done.stderr) == (0, "")
