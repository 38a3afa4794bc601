"""Drawn changes of users and roles, against a naive model. A restart follows each."""

import random
from dataclasses import dataclass, field

import pytest

from kvstore.api import errors
from kvstore.api.errors import EtcdError
from kvstore.api.rpcs import find_rpc
from kvstore.server.auth.ranges import FROM_KEY
from kvstore.server.auth.store import AuthStore
from kvstore.server.auth.tokens import SimpleTokens
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.auth.stores import READ, READWRITE, WRITE, as_user, error_of

USERS = ROLES = ("root", "admin", "zoë")
KEYS = (b"a", b"b", b"c")
INTERVALS = {
    (b"a", b""): {b"a"},
    (b"a", b"c"): {b"a", b"b"},
    (b"b", b"c"): {b"b"},
    (b"b", FROM_KEY): {b"b", b"c"},
}


def require(condition, status):
    if not condition:
        raise EtcdError(status)


@dataclass
class User:
    hashed: str | None
    roles: set = field(default_factory=set)


class Model:
    def __init__(self):
        self.enabled, self.revision = False, 1
        self.users, self.roles, self.logged_in = {}, {}, set()

    def user(self, name):
        require(name in self.users, errors.USER_NOT_FOUND)
        return self.users[name]

    def role(self, name):
        require(name in self.roles, errors.ROLE_NOT_FOUND)
        return self.roles[name]

    def protect_root(self, *names):
        require(not self.enabled or set(names) != {"root"}, errors.INVALID_AUTH_MGMT)

    def auth_enable(self):
        require("root" in self.users, errors.ROOT_USER_NOT_EXIST)
        require("root" in self.users["root"].roles, errors.ROOT_ROLE_NOT_EXIST)
        self.enabled = True

    def auth_disable(self):
        self.revision += self.enabled
        self.enabled, self.logged_in = False, set()

    def user_add(self, request):
        require(request.name not in self.users, errors.USER_ALREADY_EXIST)
        hashed = None if request.options.no_password else request.hashedPassword
        self.users[request.name] = User(hashed)
        self.revision += 1

    def user_delete(self, request):
        self.protect_root(request.name)
        require(self.users.pop(request.name, None), errors.USER_NOT_FOUND)
        self.logged_in.discard(request.name)
        self.revision += 1

    def user_change_password(self, request):
        user = self.user(request.name)
        user.hashed = user.hashed and request.hashedPassword
        self.logged_in.discard(request.name)
        self.revision += 1

    def user_grant_role(self, request):
        roles = self.user(request.user).roles
        require(request.role in ("root", *self.roles), errors.ROLE_NOT_FOUND)
        self.revision += request.role not in roles
        roles.add(request.role)

    def user_revoke_role(self, request):
        self.protect_root(request.name, request.role)
        roles = self.user(request.name).roles
        require(request.role in roles, errors.ROLE_NOT_GRANTED)
        roles.remove(request.role)
        self.revision += 1

    def role_add(self, request):
        require(request.name not in self.roles, errors.ROLE_ALREADY_EXIST)
        self.roles[request.name] = {}
        self.revision += 1

    def role_delete(self, request):
        self.protect_root(request.role)
        require(self.roles.pop(request.role, None) is not None, errors.ROLE_NOT_FOUND)
        for user in self.users.values():
            user.roles.discard(request.role)
        self.revision += 1

    def role_grant_permission(self, request):
        self.role(request.name)[request.perm.key, request.perm.range_end] = request.perm.permType
        self.revision += 1

    def role_revoke_permission(self, request):
        kind = self.role(request.role).pop((request.key, request.range_end), None)
        require(kind is not None, errors.PERMISSION_NOT_GRANTED)
        self.revision += 1

    def keys_of(self, roles, wanted):
        if "root" in roles:
            return set(KEYS)
        granted = [each for role in roles for each in self.roles[role].items()]
        return {key for at, kind in granted if kind in (wanted, READWRITE) for key in INTERVALS[at]}


def change(draw):
    """Return the name of a method that the store and the model both have, and its arguments."""
    user, role, (key, end) = draw.choice(USERS), draw.choice(ROLES), draw.choice([*INTERVALS])
    account = {"name": user, "hashedPassword": str(draw.random())}
    interval = {"key": key, "range_end": end}
    permission = interval | {"permType": draw.choice((READ, WRITE, READWRITE))}
    changes = [
        (3, "auth_enable", None),
        (1, "auth_disable", None),
        (3, "user_add", account | {"options": {"no_password": draw.random() < 0.3}}),
        (1, "user_delete", {"name": user}),
        (2, "user_change_password", account),
        (8, "user_grant_role", {"user": user, "role": role}),
        (3, "user_revoke_role", {"name": user, "role": role}),
        (3, "role_add", {"name": role}),
        (1, "role_delete", {"role": role}),
        (6, "role_grant_permission", {"name": role, "perm": permission}),
        (3, "role_revoke_permission", interval | {"role": role}),
    ]
    [(_, method, fields)] = draw.choices(changes, [weight for weight, _, _ in changes])
    rpc = find_rpc("Auth/" + method.title().replace("_", ""))
    return method, [rpc.request(**fields)] if fields else []


def check_same(store, model):
    assert (store.enabled, store.revision) == (model.enabled, model.revision)
    assert (store.user_list(), store.role_list()) == (sorted(model.users), sorted(model.roles))
    for name, granted in model.roles.items():
        shown = {(b"", FROM_KEY): READWRITE} if name == "root" else granted
        found = [((each.key, each.range_end), each.permType) for each in store.role_get(name)]
        assert found == sorted(shown.items(), key=lambda each: each[0][0])
    for name in USERS:
        grants, user = store.permissions.of(name), model.users.get(name)
        roles = tuple(sorted(user.roles)) if user else ()
        assert store.permissions.of(name) is grants, "merged once, not for each request"
        assert grants.user == (name if user else "")
        assert (grants.roles, grants.root) == (roles, "root" in roles)
        for kind, ranges in ((READ, grants.read), (WRITE, grants.write)):
            assert set(filter(ranges.covers, KEYS)) == model.keys_of(roles, kind)
        if user:
            assert store.user_get(name) == roles
            if model.enabled and user.hashed:
                assert store.password_hash(name) == user.hashed.encode()
            elif model.enabled:
                assert error_of(store.password_hash, name) == errors.NO_PASSWORD_USER


@pytest.mark.parametrize("seed", range(4))
def test_users_roles_and_tokens_follow_the_model_in_memory_and_in_the_backend(seed):
    """AUT-01, AUT-02, AUT-04 to AUT-09, AUT-14, AUT-21."""
    draw, backend, model = random.Random(seed), MemoryBackend(), Model()
    tokens, issued = SimpleTokens(), {}
    store, restored = AuthStore(backend, tokens), AuthStore(MemoryBackend())
    for index in range(400):
        method, arguments = change(draw)
        expected = error_of(getattr(model, method), *arguments)
        assert error_of(getattr(store, method), *arguments) == expected, (method, arguments)
        restored.restore(backend)
        check_same(store, model)
        check_same(restored, model)
        valid = {name for name in issued if not error_of(tokens.identify, issued[name], 1, 0.0)}
        assert valid == model.logged_in
        if not error_of(store.check_login, name := draw.choice(USERS)):
            issued[name] = tokens.issue(as_user(store, name), "x", index, 0.0)
            model.logged_in.add(name)
