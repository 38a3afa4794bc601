"""A member that lacks the memory to parse an entry stops. Skipping it would fork its data."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from kvstore.server.apply import users
from kvstore.server.membership.changes import encode_id
from kvstore.server.node import conf_changes
from kvstore.server.node.request import Kind
from tests.server.node.replica import THIRD, Replica, auth

LIMIT_MEMORY = """
import resource
def leave(size):
    used = int(open("/proc/self/statm").read().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + size, used + size))
"""
AUTHORIZE = """
from kvstore.pb.rpc_pb2 import PutRequest
from kvstore.server.node.as_user import check
from kvstore.server.node.request import Kind, encode
from tests.server.node.replica import Replica
replica = Replica()
alice = replica.enable_auth()
entry = encode(Kind.PUT, PutRequest(key=b"a", value=bytes(40 << 20)).SerializeToString())
leave(60 << 20)  # enough to cut out the body, but not to parse it
check(replica.applier.users, alice, entry)
"""
PARSE_AS_OLD_PROTOBUF = """
from google.protobuf.message import DecodeError
from kvstore.server.apply.parse import read
def parse(body):
    try:
        return bytearray(body)
    except MemoryError:
        raise DecodeError from None
body = bytes(40 << 20)
leave(20 << 20)
read(parse, body)
"""


def out_of_memory(_):
    raise MemoryError


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")
@pytest.mark.parametrize("script", [AUTHORIZE, PARSE_AS_OLD_PROTOBUF], ids=["user", "old protobuf"])
def test_a_put_that_does_not_fit_in_memory_is_not_taken_for_unreadable(script, pytestconfig):
    command = [sys.executable, "-c", LIMIT_MEMORY + script]
    done = subprocess.run(
        command, cwd=pytestconfig.rootpath, capture_output=True, text=True, timeout=120
    )
    assert done.stderr.splitlines()[-1] == "MemoryError"
    assert ", in read\n" in done.stderr


def test_a_change_of_users_is_not_skipped(monkeypatch):
    replica = Replica()
    monkeypatch.setitem(users._REQUESTS, "UserAdd", SimpleNamespace(FromString=out_of_memory))
    with pytest.raises(MemoryError):
        replica.replay(auth("UserAdd", name="alice"))


def test_a_change_of_members_is_not_skipped(monkeypatch):
    replica = Replica()
    replica.member.propose_change(Kind.MEMBER_REMOVE, encode_id(THIRD), lambda result: None)
    (entry,) = replica.forwarded()
    monkeypatch.setattr(conf_changes, "decode_conf_change", out_of_memory)
    with pytest.raises(MemoryError):
        replica.commit(entry)
