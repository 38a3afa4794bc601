"""Requests of the Auth service."""

from typing import Final

from jepsen.episodes.draws import leases
from jepsen.episodes.draws.base import Draws, Fields, RequestKind
from jepsen.episodes.session import UNKNOWN_TOKEN
from jepsen.model import RULES, access, queues
from jepsen.model.leases import LONG_TTL_S
from kvstore.api.rpcs import find_rpc
from kvstore.cluster.credentials.security import ROOT

_USERS: Final = ("ann", "bob")
_ROLES: Final = ("red", "tan")
_ENDS_SILENTLY: Final = queues.ELECTION + "Observe"
"""etcd gives no error for this RPC if the caller lacks permission."""
_OTHERS: Final = 0.1
"""The share of the changes that a user sends who may not make them."""


def _user(draws: Draws) -> str:
    return draws.known_or(sorted(draws.state.auth.users.keys() - {ROOT}), (*_USERS, ROOT, ""))


def _role(draws: Draws) -> str:
    return draws.known_or(sorted(draws.state.auth.roles.keys() - {ROOT}), (*_ROLES, ROOT, ""))


def _password(draws: Draws) -> str:
    return draws.pick(("one", "two", "thrée:3"))


def _send(draws: Draws, name: str, fields: Fields | None = None) -> None:
    draws.send(f"Auth/{name}", fields, others=_OTHERS)


def populate(draws: Draws) -> None:
    """Add users with roles and permissions, and mostly enable authentication if the run has it."""
    for user, role in zip(_USERS, _ROLES, strict=True):
        draws.send("Auth/UserAdd", {"name": user, "password": _password(draws)}, others=0)
        draws.send("Auth/RoleAdd", {"name": role}, others=0)
        draws.send("Auth/UserGrantRole", {"user": user, "role": role}, others=0)
    for _ in range(draws.pick(range(2, 7))):
        _grant_permission(draws)
    if draws.has_users and draws.chance(0.9):
        _enable(draws)


def _enable(draws: Draws) -> None:
    auth = draws.state.auth
    if ROOT not in auth.users and draws.chance(0.95):
        draws.send("Auth/UserAdd", {"name": ROOT, "password": ROOT})
    if ROOT in auth.users and ROOT not in auth.users[ROOT].roles and draws.chance(0.95):
        draws.send("Auth/UserGrantRole", {"user": ROOT, "role": ROOT})
    _send(draws, "AuthEnable")


def _switch(draws: Draws) -> None:
    """Enable or disable authentication, or do both."""
    if draws.state.auth.enabled or draws.chance(0.2):
        _send(draws, "AuthDisable")
    if draws.has_users and draws.chance(0.7):
        _enable(draws)


def _change_user(draws: Draws) -> None:
    name = _user(draws)
    if draws.chance(0.45):
        _send(draws, "UserDelete", {"name": name})
        if draws.chance(0.4):
            return
    fields: Fields = {"name": name, "password": ROOT if name == ROOT else _password(draws)}
    if name != ROOT and draws.chance(0.3):
        fields = {"name": name, "options": {"no_password": True}}
    elif draws.chance(0.5):
        fields["options"] = {}  # old clients send none
    _send(draws, "UserAdd", fields)


def _change_password(draws: Draws) -> None:
    name = _user(draws)
    if name != ROOT:  # the faults log in with root's password
        _send(draws, "UserChangePassword", {"name": name, "password": _password(draws)})


def _change_role(draws: Draws) -> None:
    role = _role(draws)
    if draws.chance(0.5):
        _send(draws, "RoleDelete", {"role": role})
    if draws.chance(0.7):
        _send(draws, "RoleAdd", {"name": role})


def _assign_role(draws: Draws) -> None:
    user = _user(draws)
    role = _role(draws)
    if draws.chance(0.5):
        _send(draws, "UserGrantRole", {"user": user, "role": role})
    else:
        held = draws.state.auth.users[user].roles if user in draws.state.auth.users else ()
        _send(draws, "UserRevokeRole", {"name": user, "role": draws.known_or(sorted(held), [role])})


def _grant_permission(draws: Draws) -> None:
    fields: Fields = {"name": _role(draws)}
    if draws.chance(0.97):
        interval = draws.interval() if draws.chance(0.97) else {"range_end": b"\0"}
        fields["perm"] = interval | {"permType": draws.pick(("READ", "WRITE", "READWRITE"))}
    _send(draws, "RoleGrantPermission", fields)


def _change_permission(draws: Draws) -> None:
    if draws.chance(0.5):
        _grant_permission(draws)
        return
    role = _role(draws)
    other = draws.interval()
    granted = draws.state.auth.roles.get(role, {})
    key, end = draws.known_or(granted, [(other["key"], other.get("range_end", b""))])
    _send(draws, "RoleRevokePermission", {"role": role, "key": key, "range_end": end})


def _ask(draws: Draws) -> None:
    name, fields = draws.pick(
        [
            ("UserGet", {"name": _user(draws) or "nobody"}),
            ("RoleGet", {"role": _role(draws)}),
            ("UserList", {}),
            ("RoleList", {}),
            ("AuthStatus", {}),
        ]
    )
    draws.send(f"Auth/{name}", fields, others=0.6)


def _log_in(draws: Draws) -> None:
    """Log in with a right or a wrong password, or call with a token that is not valid."""
    session = draws.session
    member = draws.member()
    token = draws.pick(["", "invalid", UNKNOWN_TOKEN, *session.ended_tokens[-1:]])
    if draws.chance(0.6):
        login = {"name": _user(draws), "password": draws.pick((_password(draws), ""))}
        session.call(member, "Auth/Authenticate", login, caller="", token=token)
    else:
        rpc = draws.pick(("KV/Range", "KV/Put"))
        session.call(member, rpc, {"key": draws.key()}, caller="", token=token)


def _try_everything(draws: Draws) -> None:
    """Send every RPC that a caller may not send, each in its plainest form."""
    session = draws.session
    member = draws.member()
    key = draws.key()
    caller = draws.caller(1.0) if draws.chance(0.5) else ""
    token = "invalid" if not caller and draws.chance(0.3) else ""
    usual = {"key": key, "ID": leases.lease(draws), "lease": 1, "TTL": LONG_TTL_S, "keys": True}
    for rpc in sorted(RULES.keys() - {_ENDS_SILENTLY}):
        message = find_rpc(rpc).request
        fields = {name: usual[name] for name in message.DESCRIPTOR.fields_by_name if name in usual}
        if rpc.startswith("Cluster/"):
            fields = {}  # their ID is a member's
        is_missing = rpc == "KV/RangeStream" and not session.has_range_stream
        is_denied = access.is_allowed(draws.state, caller, rpc, message(**fields)) is False
        if is_denied and not is_missing:
            session.call(member, rpc, fields, caller=caller, token=token)


KINDS: Final = (
    RequestKind("user", _change_user, 1),
    RequestKind("password", _change_password, 1),
    RequestKind("role", _change_role, 0.7),
    RequestKind("role-of-user", _assign_role, 1.5),
    RequestKind("permission", _change_permission, 2.5),
    RequestKind("authentication", _switch, 0.5),
    RequestKind("user-query", _ask, 2, is_change=False),
    RequestKind("outsider", _try_everything, 0.6, is_change=False),
    RequestKind("login", _log_in, 2, is_change=False),
)
