"""The rules of the Auth service."""

from collections.abc import Callable
from typing import Any, Final

from jepsen.model.rule import Rule, empty, expect, require
from jepsen.model.state import Auth, Role, State, User
from kvstore.api import errors
from kvstore.cluster.credentials.security import ROOT
from kvstore.pb import rpc_pb2
from kvstore.pb.auth_pb2 import Permission


def _user(auth: Auth, name: str) -> User:
    require(name in auth.users, errors.USER_NOT_FOUND)
    return auth.users[name]


def _role(auth: Auth, name: str) -> Role:
    require(name in auth.roles, errors.ROLE_NOT_FOUND)
    return auth.roles[name]


def _enable(auth: Auth, request: Any) -> None:
    require(ROOT in auth.users, errors.ROOT_USER_NOT_EXIST)
    require(ROOT in auth.users[ROOT].roles, errors.ROOT_ROLE_NOT_EXIST)
    auth.enabled = True


def _disable(auth: Auth, request: Any) -> None:
    auth.enabled = False


def _add_user(auth: Auth, request: Any) -> None:
    require(request.name, errors.USER_EMPTY)
    require(request.name not in auth.users, errors.USER_ALREADY_EXIST)
    auth.users[request.name] = User(None if request.options.no_password else request.password)


def _delete_user(auth: Auth, request: Any) -> None:
    require(not (auth.enabled and request.name == ROOT), errors.INVALID_AUTH_MGMT)
    _user(auth, request.name)
    del auth.users[request.name]


def _change_password(auth: Auth, request: Any) -> None:
    user = _user(auth, request.name)
    if user.password is not None:
        # A new object, by which a session tells that its tokens of this user have ended.
        auth.users[request.name] = User(request.password, user.roles)


def _grant_role(auth: Auth, request: Any) -> None:
    user = _user(auth, request.user)
    require(request.role == ROOT or request.role in auth.roles, errors.ROLE_NOT_FOUND)
    user.roles.add(request.role)


def _revoke_role(auth: Auth, request: Any) -> None:
    locks_root_out = auth.enabled and request.name == request.role == ROOT
    require(not locks_root_out, errors.INVALID_AUTH_MGMT)
    user = _user(auth, request.name)
    require(request.role in user.roles, errors.ROLE_NOT_GRANTED)
    user.roles.remove(request.role)


def _add_role(auth: Auth, request: Any) -> None:
    require(request.name, errors.ROLE_EMPTY)
    require(request.name not in auth.roles, errors.ROLE_ALREADY_EXIST)
    auth.roles[request.name] = {}


def _delete_role(auth: Auth, request: Any) -> None:
    require(not (auth.enabled and request.role == ROOT), errors.INVALID_AUTH_MGMT)
    _role(auth, request.role)
    del auth.roles[request.role]
    for user in auth.users.values():
        user.roles.discard(request.role)


def _grant_permission(auth: Auth, request: Any) -> None:
    require(request.HasField("perm"), errors.PERMISSION_NOT_GIVEN)
    key = request.perm.key
    end = request.perm.range_end
    is_valid_range = key and (end in (b"", b"\0") or key < end)
    missing_role = [] if request.name in auth.roles else [errors.ROLE_NOT_FOUND]
    require(is_valid_range, errors.INVALID_AUTH_MGMT, *missing_role)
    _role(auth, request.name)[key, end] = request.perm.permType


def _revoke_permission(auth: Auth, request: Any) -> None:
    role = _role(auth, request.role)
    interval = (request.key, request.range_end)
    require(interval in role, errors.PERMISSION_NOT_GRANTED)
    del role[interval]


def _change(apply: Callable[[Auth, Any], None]) -> Rule:
    """Return the rule of a change, which has an empty response and may raise the revision."""

    def rule(state: State, request: Any, response: Any) -> Any:
        apply(state.auth, request)
        state.auth.revision = None
        return empty(response)

    return rule


def _status(state: State, request: Any, response: Any) -> Any:
    auth = state.auth
    if auth.revision is None:
        auth.revision = auth.past_revision = max(response.authRevision, auth.past_revision)
    return rpc_pb2.AuthStatusResponse(enabled=auth.enabled, authRevision=auth.revision)


def _authenticate(state: State, request: Any, response: Any) -> Any:
    require(state.auth.enabled, errors.AUTH_NOT_ENABLED)
    require(request.name in state.auth.users, errors.AUTH_FAILED)
    password = state.auth.users[request.name].password
    require(password is not None, errors.NO_PASSWORD_USER, errors.AUTH_FAILED)
    require(password == request.password, errors.AUTH_FAILED)
    expect(response.token, "gave no token")
    return rpc_pb2.AuthenticateResponse(token=response.token)


def _get_user(state: State, request: Any, response: Any) -> Any:
    return rpc_pb2.AuthUserGetResponse(roles=sorted(_user(state.auth, request.name).roles))


def _list_users(state: State, request: Any, response: Any) -> Any:
    return rpc_pb2.AuthUserListResponse(users=sorted(state.auth.users))


def _get_role(state: State, request: Any, response: Any) -> Any:
    role = _role(state.auth, request.role)
    shows_all_keys = any(not each.key for each in response.perm)
    if request.role == ROOT and shows_all_keys:  # since etcd 3.6, whatever was granted (AUT-02)
        role = {(b"", b"\0"): Permission.READWRITE}
    response.perm.sort(key=lambda each: (each.key, each.range_end))
    listed: list[Any] = [
        {"key": key, "range_end": end, "permType": role[key, end]} for key, end in sorted(role)
    ]
    return rpc_pb2.AuthRoleGetResponse(perm=listed)


def _list_roles(state: State, request: Any, response: Any) -> Any:
    return rpc_pb2.AuthRoleListResponse(roles=sorted(state.auth.roles))


RULES: Final[dict[str, Rule]] = {
    "Auth/AuthEnable": _change(_enable),
    "Auth/AuthDisable": _change(_disable),
    "Auth/AuthStatus": _status,
    "Auth/Authenticate": _authenticate,
    "Auth/UserAdd": _change(_add_user),
    "Auth/UserGet": _get_user,
    "Auth/UserList": _list_users,
    "Auth/UserDelete": _change(_delete_user),
    "Auth/UserChangePassword": _change(_change_password),
    "Auth/UserGrantRole": _change(_grant_role),
    "Auth/UserRevokeRole": _change(_revoke_role),
    "Auth/RoleAdd": _change(_add_role),
    "Auth/RoleGet": _get_role,
    "Auth/RoleList": _list_roles,
    "Auth/RoleDelete": _change(_delete_role),
    "Auth/RoleGrantPermission": _change(_grant_permission),
    "Auth/RoleRevokePermission": _change(_revoke_permission),
}
