"""A change of users or roles ends exactly the watches that it forbids, and visits no others."""

import random
import sys
from collections import Counter
from contextlib import suppress

import pytest

from kvstore.api.errors import EtcdError
from kvstore.api.rpcs import find_rpc
from kvstore.pb.rpc_pb2 import WatchRequest
from kvstore.server.apply.users import Users, encode_operation
from kvstore.server.auth.ranges import FROM_KEY
from kvstore.server.auth.store import AuthStore
from kvstore.server.auth.tokens import Identity
from kvstore.server.services.callers import Callers
from kvstore.server.services.watch_rights import PASSWORD_CHANGED, PERMISSION_LOST, StreamRights
from kvstore.server.storage.backend.memory import MemoryBackend
from tests.server.watch.world import World

USERS = ("ann", "bob", "cat")
ROLES = ("red", "green", "blue")
INTERVALS = ((b"a", b""), (b"a", b"b"), (b"b", b"c"), (b"a", b"c"), (b"b", FROM_KEY))


def finish(coroutine):
    with pytest.raises(StopIteration):
        coroutine.send(None)


class Member:
    """Users, callers and watches as the server wires them. Authentication is on."""

    def __init__(self):
        self.world, self.backend = World(), MemoryBackend()
        self.store = AuthStore(self.backend)
        self.users = Users(self.store, leases=None, token_time=lambda: 0.0)
        self.callers = Callers(self.users, self._caught_up, applied_index=None)
        self.users.on_change = self.callers.users_changed
        self.logins = 0
        self.add_user("root", "root")
        self.change("AuthEnable")

    async def _caught_up(self):
        pass

    def change(self, rpc, /, **fields):
        self.users.carry_out(encode_operation(rpc, find_rpc(f"Auth/{rpc}").request(**fields)), 1, 1)

    def add_user(self, name, *roles):
        self.change("UserAdd", name=name, hashedPassword="first")
        for role in roles:
            self.change("UserGrantRole", user=name, role=role)

    def add_role(self, name, *keys):
        self.change("RoleAdd", name=name)
        for key in keys:
            self.change("RoleGrantPermission", name=name, perm={"key": key})

    def log_in(self, user):
        self.logins += 1
        self.store.check_login(user)
        return self.store.tokens.issue(Identity(user, self.store.revision), "x", self.logins, 0.0)


class Stream:
    """One Watch call, with what `Callers` needs to know of it."""

    has_one_request = False
    abort = pytest.fail

    def __init__(self, member, user, *, certified=False, is_go=False):
        self.user, self.password = user, member.store.stored_hash(user)
        self.credentials = None if certified else member.log_in(user)
        self.common_name = user if certified else ""
        self.metadata = ({"client-api-version": "3.5"} if is_go else {}).get
        self.ends = []
        self.end = self.ends.append
        self.client = member.world.client()
        self.rights = StreamRights(member.callers, self, self.client.stream)

    def watch(self, key, end=b""):
        finish(self.rights.check(WatchRequest(create_request={"key": key, "range_end": end})))
        self.client.create(key, end)
        return self

    @property
    def watches(self):
        return list(self.client.stream.watchers.values())


def drawn_change(draw):
    user, role = draw.choice(USERS), draw.choice(ROLES)
    interval = dict(zip(("key", "range_end"), draw.choice(INTERVALS), strict=True))
    weighted = (
        (4, "UserAdd", {"name": user, "hashedPassword": str(draw.random())}),
        (1, "UserDelete", {"name": user}),
        (1, "UserChangePassword", {"name": user, "hashedPassword": str(draw.random())}),
        (8, "UserGrantRole", {"user": user, "role": draw.choice((*ROLES * 4, "root"))}),
        (2, "UserRevokeRole", {"name": user, "role": draw.choice((role, "root"))}),
        (4, "RoleAdd", {"name": role}),
        (1, "RoleDelete", {"role": role}),
        (8, "RoleGrantPermission", {"name": role, "perm": interval}),
        (3, "RoleGrantPermission", {"name": role, "perm": {"permType": "WRITE", **interval}}),
        (3, "RoleRevokePermission", {"role": role, **interval}),
    )
    return draw.choices(weighted, [each[0] for each in weighted])[0][1:]


def allowed(stream, loaded):
    """Return the watches that pass a full check against a store that has cached nothing."""
    if stream.credentials and loaded.stored_hash(stream.user) != stream.password:
        return []
    read = loaded.permissions.of(stream.user).read
    return [each for each in stream.watches if read.covers(each.key, each.end or FROM_KEY)]


@pytest.mark.parametrize("seed", range(4))
def test_the_same_watches_end_as_with_a_full_check_after_each_change(seed):
    """WCH-52, AUT-14."""
    draw, member, streams, causes = random.Random(seed), Member(), [], Counter()
    for _ in range(600):
        with suppress(EtcdError):
            kinds = {"certified": draw.random() < 0.3, "is_go": draw.random() < 0.5}
            streams.append(Stream(member, draw.choice(USERS), **kinds))
            for interval in draw.sample(INTERVALS, 3):
                streams[-1].watch(*interval)
        rpc, fields = drawn_change(draw)
        member.users.on_change = lambda: None
        with suppress(EtcdError):
            member.change(rpc, **fields)
        if draw.random() < 0.05:
            member.store.restore(member.backend)
        loaded = AuthStore(member.backend)
        expected = [allowed(stream, loaded) for stream in streams]
        causes[rpc] += sum(len(stream.watches) for stream in streams) - sum(map(len, expected))
        member.callers.users_changed()
        assert [stream.watches for stream in streams] == expected, (rpc, fields)
        for user in USERS:
            cached, fresh = (each.permissions.of(user) for each in (member.store, loaded))
            assert cached.roles == fresh.roles
            for interval in INTERVALS:
                assert cached.read.covers(*interval) == fresh.read.covers(*interval)
                assert cached.write.covers(*interval) == fresh.write.covers(*interval)
        for stream in [each for each in streams if not each.watches]:
            stream.rights.close()
            streams.remove(stream)
    assert len(+causes) >= 5, causes


def lines_run(function, *arguments, **keywords):
    """Return how many lines of Python a call executes."""
    lines = 0

    def count(frame, event, argument):
        nonlocal lines
        lines += event == "line"
        return count

    previous = sys.gettrace()
    sys.settrace(count)
    try:
        function(*arguments, **keywords)
    finally:
        sys.settrace(previous)
    return lines


def crowd(users, permissions):
    """Return a member at which many users watch with one role, and ann with another."""
    member = Member()
    member.add_role("shared", *(b"%d" % number for number in range(permissions)))
    member.add_role("own", b"a")
    member.add_user("ann", "own")
    Stream(member, "ann").watch(b"a")
    for name in map(str, range(users)):
        member.add_role(name, name.encode())
        member.add_user(name, name, "shared")
        Stream(member, name).watch(b"0")
    return member


@pytest.mark.parametrize(
    ("rpc", "fields"),
    [
        ("AuthEnable", {}),
        ("UserAdd", {"name": "new"}),
        ("UserDelete", {"name": "ann"}),
        ("UserChangePassword", {"name": "ann", "hashedPassword": "second"}),
        ("UserGrantRole", {"user": "ann", "role": "shared"}),
        ("UserRevokeRole", {"name": "ann", "role": "own"}),
        ("RoleAdd", {"name": "new"}),
        ("RoleDelete", {"role": "own"}),
        ("RoleGrantPermission", {"name": "own", "perm": {"key": b"b"}}),
        ("RoleRevokePermission", {"role": "own", "key": b"a"}),
    ],
)
def test_a_change_costs_nothing_for_other_users_their_tokens_and_their_watches(rpc, fields):
    few, many = crowd(2, 2), crowd(30, 30)
    crowd(2, 2).change(rpc, **fields)  # fills the process's caches
    cached = many.store.permissions.of("1")
    assert lines_run(many.change, rpc, **fields) == lines_run(few.change, rpc, **fields)
    assert many.store.permissions.of("1") is cached


def test_a_shared_role_is_merged_once_however_many_of_its_users_watch():
    def cost(users, permissions):
        member = crowd(users, permissions)
        return lines_run(member.change, "RoleRevokePermission", role="shared", key=b"1")

    assert cost(20, 40) - cost(20, 4) == cost(2, 40) - cost(2, 4)


@pytest.mark.parametrize(
    ("is_go", "keys", "ends", "cancelled"),
    [
        (False, [b"a"], [], 1),
        (True, [b"a"], [PERMISSION_LOST], 0),
        (True, [b"a", b"a"], [PERMISSION_LOST], 0),
        (True, [b"a", b"b"], [], 1),
    ],
)
def test_a_lost_permission_ends_only_a_go_stream_that_has_no_watch_left(
    is_go, keys, ends, cancelled
):
    member = Member()
    member.add_role("own", b"a", b"b")
    member.add_user("ann", "own")
    stream = Stream(member, "ann", is_go=is_go)
    for key in keys:
        stream.watch(key)
    member.change("RoleRevokePermission", role="own", key=b"a")
    assert (stream.ends, len(stream.client.stream.ended)) == (ends, cancelled)


def test_a_new_password_ends_the_stream_of_a_token_but_not_of_a_certificate():
    member = Member()
    streams = [Stream(member, "root", certified=each).watch(b"a") for each in (False, True)]
    member.change("UserChangePassword", name="root", hashedPassword="second")
    assert [(len(s.watches), s.ends) for s in streams] == [(0, [PASSWORD_CHANGED]), (1, [])]
