"""Random users, roles, permissions and keys: real etcd and this server, side by side.

Each step goes to both, and both must give the same error or the same answer. Only calls are drawn
in which etcd 3.5.1 and 3.5.30 agree, so either can be the reference; `ETCD_BIN` names it.
"""

import random
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest
from google.protobuf.message import Message

from kvstore.api.rpcs import find_rpc
from kvstore.client import Rpcs
from tests.differential.comparison import scrubbed
from tests.harness.cluster import Cluster
from tests.harness.etcd_programs import etcd_binary
from tests.harness.fixtures import seeds
from tests.server.auth.matrix import FAST_LOGIN, plain

SEEDS = seeds(1, 3)
STEPS = 400
TIMEOUT_S = 10.0
USERS = (*("ann", "bob") * 4, "root", "")
ROLES = (*("reader", "writer") * 4, "root", "")
PASSWORDS = (*("one",) * 5, "two")
GRANTS = {b"a": b"", b"b": b"e", b"c": b"d", b"d": b"\0"}
"""Key -> end of what can be granted there. With a second end, etcd may keep the old permission
beside the new one when a grant is repeated with another type."""
KEYS = tuple(GRANTS)
ENDS = (b"", b"", b"b", b"c", b"e", b"\0")


class Step(NamedTuple):
    """One call. The caller is a user who may have logged in, or "" for nobody."""

    caller: str
    name: str
    fields: dict[str, Any]


class Side:
    """One server, and the last token that each user got from it."""

    def __init__(self, cluster: Cluster) -> None:
        self.rpcs = Rpcs(cluster.channel(0))
        self._tokens: dict[str, str] = {}

    def take(self, step: Step) -> Message | tuple[str, str]:
        """Return the response without what differs between two clusters, or the error."""
        request = find_rpc(step.name).request(**step.fields)
        metadata = plain(self._tokens.get(step.caller, ""))
        try:
            response = self.rpcs[step.name](request, timeout=TIMEOUT_S, metadata=metadata)
        except grpc.RpcError as error:
            return error.code().name, error.details()
        if step.name == "Auth/Authenticate":
            self._tokens[step.fields["name"]] = response.token
            response.token = ""
        if step.name == "Auth/AuthDisable":
            self._tokens.clear()  # etcd 3.5.1 minds old tokens even then
        compared: Message = scrubbed(request, response)
        return compared


def steps(seed: int) -> Iterator[Step]:
    """Begin with three users and authentication, then go on at random."""
    for user, role in (("root", "root"), ("ann", "reader"), ("bob", "writer")):
        yield Step("", "Auth/UserAdd", {"name": user, "password": PASSWORDS[0]})
        yield Step("", "Auth/RoleAdd", {"name": role})
        yield Step("", "Auth/UserGrantRole", {"user": user, "role": role})
    yield Step("", "Auth/AuthEnable", {})
    yield from logins()
    draw = random.Random(seed)
    for _ in range(STEPS):
        name, fields = call(draw)
        by_root = name.startswith("Auth/") and draw.random() < 0.9
        yield Step("root" if by_root else draw.choice(USERS), name, fields)
        if name in ("Auth/UserAdd", "Auth/UserChangePassword"):
            yield Step("", "Auth/Authenticate", fields)
        elif name == "Auth/AuthEnable":
            yield from logins()


def logins() -> Iterator[Step]:
    for user in ("root", "ann", "bob"):
        yield Step("", "Auth/Authenticate", {"name": user, "password": PASSWORDS[0]})


def call(draw: random.Random) -> tuple[str, dict[str, Any]]:
    """Draw an RPC and its request; key calls and grants are the most frequent."""
    user, role, password = draw.choice(USERS), draw.choice(ROLES), draw.choice(PASSWORDS)
    key, end, flag = draw.choice(KEYS), draw.choice(ENDS), draw.random() < 0.3
    if end not in (b"", b"\0") and end <= key:
        end = b""  # etcd's verdict on such an interval depends on the order of grants
    key_range, grant = {"key": key, "range_end": end}, {"key": key, "range_end": GRANTS[key]}
    login = "Auth/Authenticate", {"name": user, "password": password}
    calls: list[tuple[str, dict[str, Any]]] = [
        login,
        ("Auth/UserAdd", {"name": user, "password": password}),
        ("Auth/UserGet", {"name": user}),
        ("Auth/UserChangePassword", {"name": user, "password": password}),
        ("Auth/UserGrantRole", {"user": user, "role": role}),
        ("Auth/UserGrantRole", {"user": user, "role": role}),
        ("Auth/UserRevokeRole", {"name": user, "role": role}),
        ("Auth/RoleAdd", {"name": role}),
        ("Auth/RoleGet", {"role": role if role != "root" else "writer"}),  # versions differ
        *2
        * [
            ("Auth/RoleGrantPermission", {"name": role, "perm": {"permType": kind, **grant}})
            for kind in ("READ", "WRITE", "READWRITE")
        ],
        ("Auth/RoleRevokePermission", {"role": role, **grant}),
        ("Auth/AuthEnable", {}),
        (draw.choice(("Auth/UserList", "Auth/RoleList", "Auth/AuthStatus")), {}),
        draw.choice(
            [
                ("Auth/UserDelete", {"name": user}),
                ("Auth/RoleDelete", {"role": role}),
                ("Auth/AuthDisable", {}),
            ]
        ),
        *5 * [("KV/Range", key_range)],
        *5 * [("KV/Put", {"key": key, "value": b"v", "prev_kv": flag})],
        ("KV/DeleteRange", {**key_range, "prev_kv": flag}),
        (
            "KV/Txn",
            {"compare": [key_range], "failure": [{"request_put": {"key": draw.choice(KEYS)}}]},
        ),
    ]
    return draw.choice(calls)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.long
def test_random_users_get_the_same_from_etcd_and_from_us(seed: int, tmp_path: Path) -> None:
    """AUT-01, AUT-03 to AUT-05, AUT-07 to AUT-12, AUT-14, AUT-17, AUT-21 to AUT-25."""
    with ExitStack() as stack:
        ours = stack.enter_context(Cluster(1, tmp_path / "ours", flags=(FAST_LOGIN,)))
        ours.start()
        program = (etcd_binary("etcd"),)
        etcd = stack.enter_context(Cluster(1, tmp_path / "etcd", program, (FAST_LOGIN,)))
        etcd.start()
        reference, side = Side(etcd), Side(ours)
        for number, step in enumerate(steps(seed)):
            assert side.take(step) == reference.take(step), f"step {number}: {step}"
