"""An administrator of the simulated cluster, who keeps changing users, roles and permissions.

At a random time, it creates the users and enables authentication. From then on it also logs in all
other clients. `auth_oracle` checks their requests.
"""

import asyncio
import contextlib
from typing import Any, Final

import grpc

from jepsen.rounds.client import Connection
from jepsen.simulator.auth_oracle import USERS, AuthOracle, change_key
from jepsen.simulator.channel import TIMEOUT_S, Channel, World
from jepsen.simulator.clients import FIRST_KEY, LAST_KEY, Client
from kvstore.api.errors import AUTH_FAILED
from kvstore.api.rpcs import find_rpc
from kvstore.client import Rpcs
from kvstore.pb import rpc_pb2
from kvstore.pb.auth_pb2 import Permission
from kvstore.server.auth.permissions import ROOT
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.testing.simulation.machines.node import Node

THINK_S: Final = 0.1
SET_UP_DELAY_S: Final = 2.0
"""Mean time until users are set up."""
PASSWORDS: Final = ("word", "pass")
"""Every user's password is one of these."""
ROLES: Final = ("all", "some")
_KINDS: Final = (Permission.READWRITE, Permission.READWRITE, Permission.READ, Permission.WRITE)
_LEASED: Final = b"lease/", b"lease0"
INTERVALS: Final = (
    (FIRST_KEY, LAST_KEY),
    _LEASED,
    (b"key/0", b"key/3"),
    (b"key/3", LAST_KEY),
    (b"key/1", b""),
)
CHANGES: Final = {
    "UserGrantRole": 6, "UserRevokeRole": 3, "RoleGrantPermission": 6, "RoleRevokePermission": 3,
    "UserAdd": 3, "UserDelete": 1, "UserChangePassword": 2, "RoleAdd": 2, "RoleDelete": 1,
    "AuthEnable": 5, "AuthDisable": 1,
}  # fmt: skip
"""The relative frequency of each change."""
Change = tuple[str, Any]


class Administrator(Client):
    """Sets up users, changes them without end, and logs in whoever needs a token."""

    keeps_running = True

    def __init__(self, world: World, rights: AuthOracle) -> None:
        super().__init__(world, "admin", THINK_S)
        self._rights = rights
        self._set_up_at = self.random.expovariate(1 / SET_UP_DELAY_S)
        self._set_up_steps = self._set_up()
        self._passwords = dict.fromkeys((ROOT, *USERS), PASSWORDS[0])
        """User -> the password to try at the next login."""

    async def step(self, node: Node, connection: Connection) -> None:
        """Log in the clients that need a token, then make one change."""
        rights = self._rights
        if rights.awaiting_login and rights.enabled:
            await asyncio.gather(*(self._log_in(node, client) for client in rights.awaiting_login))
        if self.world.stopped or self.world.loop.now < self._set_up_at:
            return
        with contextlib.suppress(grpc.RpcError):
            while self._set_up_steps:
                await self._change(node, *self._set_up_steps[0])
                self._set_up_steps.pop(0)
            await self._change(node, *self._draw())

    async def _call(self, node: Node, name: str, request: Any) -> Any:
        channel = Channel(self.world, self.name, node, self.random)
        return await Rpcs(channel)[f"Auth/{name}"](request, timeout=TIMEOUT_S)

    async def _log_in(self, node: Node, client: str) -> None:
        """Get a token for a client. After a failure, the next step tries again."""
        rights = self._rights
        user = self._rights.user_of(client)
        password = self._passwords[user]
        request = rpc_pb2.AuthenticateRequest(name=user, password=password)
        try:
            response = await self._call(node, "Authenticate", request)
        except grpc.RpcError as error:
            if error.details() == AUTH_FAILED.message:
                self._passwords[user] = PASSWORDS[1] if password == PASSWORDS[0] else PASSWORDS[0]
            return
        rights.tokens[client] = response.token
        rights.awaiting_login.pop(client, None)
        self.checks.count("users: login")

    async def _change(self, node: Node, name: str, request: Any) -> None:
        """Request one change. FAILED_PRECONDITION is ignored, as a retry may find it done."""
        since = len(self._rights.states)
        try:
            await self._call(node, name, request)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
                raise
        else:
            try:
                self._rights.acknowledged(since, change_key(find_rpc(f"Auth/{name}").path, request))
            except Violation as violation:  # raising would end only this task
                self.world.loop.fail(violation)

    def _set_up(self) -> list[Change]:
        changes: list[Change] = [
            *(("RoleAdd", rpc_pb2.AuthRoleAddRequest(name=role)) for role in ROLES),
            *(_grant("all", Permission.READWRITE, interval) for interval in INTERVALS[:2]),
        ]
        for user in (ROOT, *USERS):
            password = self.random.choice(PASSWORDS)
            role = ROOT if user == ROOT else "all"
            add = rpc_pb2.AuthUserAddRequest(name=user, password=password)
            grant = rpc_pb2.AuthUserGrantRoleRequest(user=user, role=role)
            changes += [("UserAdd", add), ("UserGrantRole", grant)]
        return [*changes, ("AuthEnable", rpc_pb2.AuthEnableRequest())]

    def _draw(self) -> Change:
        """Draw a change. Some do nothing, or are refused."""
        random = self.random
        [name] = random.choices([*CHANGES], [*CHANGES.values()])
        user = random.choice(USERS)
        role = random.choice(ROLES)
        interval = random.choice(INTERVALS)
        if name == "RoleGrantPermission":
            return _grant(role, random.choice(_KINDS), interval)
        fields: dict[str, dict[str, Any]] = {
            "UserGrantRole": {"user": user, "role": role},
            "UserRevokeRole": {"name": user, "role": role},
            "RoleRevokePermission": {"role": role, "key": interval[0], "range_end": interval[1]},
            "RoleDelete": {"role": role},
            "RoleAdd": {"name": role},
            "UserDelete": {"name": user},
        }
        if name in ("UserAdd", "UserChangePassword"):
            any_user = random.choice((ROOT, *USERS))
            password = random.choice(PASSWORDS)
            fields[name] = {"name": any_user, "password": password}
        return name, find_rpc(f"Auth/{name}").request(**fields.get(name, {}))


def _grant(role: str, kind: Any, interval: tuple[bytes, bytes]) -> Change:
    permission = Permission(permType=kind, key=interval[0], range_end=interval[1])
    request = rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)
    return "RoleGrantPermission", request
