"""Runs the drawn requests of one seed, and tries the effects of each change of users or roles."""

from random import Random

from kvstore.pb import rpc_pb2
from kvstore.server.apply.users import OPERATIONS
from tests.differential.access import open_calls
from tests.differential.access.callers import ADMIN, Caller, draw_caller
from tests.differential.access.fields import (
    KEYS,
    LEASES,
    LONG_TTL_S,
    PASSWORD,
    PASSWORDS,
    QUEUES,
    USERS,
    Symbol,
    peer_url,
)
from tests.differential.access.known import is_denied
from tests.differential.access.open_calls import WAITER_LEASE, queue_of
from tests.differential.access.requests import Request, draw, draw_round
from tests.differential.access.sides import ANY_READ, Sides, send
from tests.differential.known import ends_etcd
from tests.differential.sides import Failure

CHANGES = tuple(name for name in OPERATIONS if name != "Authenticate")
REVOCATIONS = ("UserDelete", "UserChangePassword", "UserRevokeRole", "RoleDelete")
READ, WRITE, READWRITE = range(3)
PERMISSIONS = (
    ("ann", {"permType": READWRITE, "key": b"a", "range_end": b"b"}),
    ("ann", {"permType": READ, "key": b"b", "range_end": b"c"}),
    ("bob", {"permType": WRITE, "key": b"a", "range_end": b"c"}),
    ("bob", {"permType": READ, "key": b"b", "range_end": b"\0"}),
)
SET_UP_EVERY = 120
"""Requests after which the users, roles and leases of the start come back."""
OPEN_CALL_EVERY = 40
WITHOUT_AUTH = 10
"""Requests that follow an AuthDisable before authentication is on again."""


def run_seed(seed, rounds, folder, totals, **options):
    """Run a sequence on new servers, with JWTs if the seed is odd. Raises `Difference`."""
    with Sides(folder, totals, signed=seed % 2 == 1, **options) as sides:
        sides.start()
        Sequence(sides, Random(seed)).run(rounds)


class Sequence:
    def __init__(self, sides, random):
        self._sides, self._random, self._admin = sides, random, sides.admin
        self._until_set_up = 0

    def run(self, rounds):
        requests = [request for _ in range(rounds) for request in draw_round(self._random)]
        for number, request in enumerate(requests):
            if self._until_set_up <= 0:
                self._set_up()
            self._until_set_up -= 1
            if number % OPEN_CALL_EVERY == 0:
                self._change_during_call()
            if not ends_etcd(request.parsed()):
                self._sides.totals.drawn += 1
                self._step(request, draw_caller(self._random))
        self._compare_state()

    def _set_up(self):
        admin = self._admin
        self._compare_state()
        for name in USERS[:-1]:
            self._add_user(name)
        for lease, key in zip(LEASES, (b"a1", b"z"), strict=False):
            admin("LeaseRevoke", ID=lease)
            admin("LeaseGrant", ID=lease, TTL=LONG_TTL_S)
            admin("Put", key=key, lease=lease)
        admin("AuthEnable")
        self._try_effects()
        self._until_set_up = SET_UP_EVERY

    def _add_user(self, name):
        """Give a user the password, role and permissions of the start."""
        admin = self._admin
        if name != "root":
            admin("UserDelete", name=name)
            admin("RoleDelete", role=name)
        if isinstance(admin("UserAdd", name=name, password=PASSWORD), Failure):
            admin("UserChangePassword", name=name, password=PASSWORD)
        admin("RoleAdd", name=name)
        admin("UserGrantRole", user=name, role=name)
        for role, permission in PERMISSIONS:
            if role == name:
                admin("RoleGrantPermission", name=role, perm=permission)

    def _compare_state(self):
        admin = self._admin
        admin("Range", key=b"\0", range_end=b"\0")
        admin("LeaseLeases")
        admin("AuthStatus")
        for user in admin("UserList").users:
            admin("UserGet", name=user)
        for role in admin("RoleList").roles:
            admin("RoleGet", role=role)

    def _step(self, request, caller):
        self._prepare(request)
        is_unanswered = request.name == "Watch" and "create_request" not in request.fields
        response = self._sides.compare(request, caller, _then_create if is_unanswered else send)
        if request.name in CHANGES and is_denied(response):
            response = self._sides.compare(request, ADMIN)  # every form must show its effect
        is_served = not isinstance(response, Failure)
        if request.name in CHANGES and is_served:
            self._try_effects(request)
            if request.name == "AuthDisable":
                self._until_set_up = min(self._until_set_up, WITHOUT_AUTH)
        elif request.name == "Alarm" and is_served and response.alarms:
            self._try_effects(users=["root"])
            self._admin("Alarm", **request.fields | {"action": rpc_pb2.AlarmRequest.DEACTIVATE})
        elif request.name.startswith("Member"):
            self._remove_added_members()
        elif request.name in ("LeaseGrant", "Lock", "Campaign", "Proclaim", "Resign"):
            self._revoke_short_leases(request, is_served)

    def _prepare(self, request):
        """Create what a request refers to, and make sure that it does not wait."""
        sides, fields = self._sides, request.fields
        if request.name in ("Lock", "Campaign"):
            self._admin("DeleteRange", **queue_of(fields.get("name", b"")))
        elif request.name == "Observe":
            open_calls.put_leader(sides, fields.get("name", b""))
        elif key := fields.get("leader", {}).get("key"):
            kvs = self._admin("Range", key=key).kvs
            sides.set_symbol(Symbol.LEADER_KEY_REVISION, kvs[0].create_revision if kvs else 0)
        elif fields.get("ID") is Symbol.LEARNER:
            add = Request("MemberAdd", peerURLs=[peer_url(self._random)], isLearner=True)
            for server in sides.servers:
                server.symbols[Symbol.LEARNER] = server.send(add, ADMIN).member.ID
            self._admin("AuthStatus")  # etcd drops a membership change that directly follows one
        elif request.name in ("MoveLeader", "Alarm"):
            self._call_leader()
        elif request.name == "RoleGrantPermission":
            self._avoid_second_grant(request.parsed())

    def _avoid_second_grant(self, grant):
        """Revoke a permission that etcd would keep beside its replacement (compatibility.md)."""
        held = getattr(self._admin("RoleGet", role=grant.name), "perm", ())
        key, end = grant.perm.key, grant.perm.range_end
        if sum(each.key == key for each in held) > 1:
            self._admin("RoleRevokePermission", role=grant.name, key=key, range_end=end)

    def _call_leader(self):
        sides = self._sides
        for number in range(len(sides.ours.members)):
            sides.call_member(number)
            statuses = [server.send(Request("Status"), ADMIN) for server in sides.servers]
            for server, status in zip(sides.servers, statuses, strict=True):
                server.symbols[Symbol.LEADER] = status.leader
            if all(status.leader == status.header.member_id for status in statuses):
                return

    def _remove_added_members(self):
        self._admin("AuthStatus")  # see `_prepare`
        self._admin("MemberList")
        for server in self._sides.servers:
            for member in server.send(Request("MemberList"), ADMIN).members:
                if not member.name:
                    server.send(Request("MemberRemove", ID=member.ID), ADMIN)
        self._admin("AuthStatus")

    def _revoke_short_leases(self, request, is_served):
        """Revoke leases that would expire, or whose ids differ between the servers."""
        kept = set(LEASES)
        if request.name == "LeaseGrant" and is_served and request.parsed().TTL != LONG_TTL_S:
            kept.discard(request.parsed().ID)
        for server in self._sides.servers:
            for lease in server.send(Request("LeaseLeases"), ADMIN).leases:
                if lease.ID not in kept:
                    server.send(Request("LeaseRevoke", ID=lease.ID), ADMIN)
        if is_served and request.name != "LeaseGrant":
            self._forget_history()

    def _forget_history(self):
        """Compact revisions that may differ, such as those with a server's choice of lease."""
        self._sides.compare(ANY_READ, ADMIN)
        self._admin("Compact", revision=Symbol.REVISION)

    def _try_effects(self, change=None, users=USERS):
        """Try who can log in, read, write and watch, at a drawn member of ours."""
        sides, random = self._sides, self._random
        sides.call_member(random.randrange(len(sides.ours.members)))
        logins = [(user, PASSWORD) for user in users]
        if change and change.name in ("UserAdd", "UserChangePassword"):
            sent = change.parsed()
            logins += [(sent.name, password) for password in (*PASSWORDS, sent.password)]
        for user in users:
            self._try_keys(Caller(user))  # with the token from before the change
        for user, password in dict.fromkeys(logins):
            self._log_in(user, password)
        for user in users:
            self._try_keys(random.choice((Caller(user), Caller(certificate=user))))

    def _try_keys(self, caller):
        key = self._random.choice(KEYS)
        self._sides.compare(Request("Range", key=key), caller)
        self._sides.compare(Request("Put", key=key, value=b"v"), caller)
        self._sides.compare(Request("Watch", create_request={"key": key}), caller)

    def _change_during_call(self):
        random, user = self._random, self._random.choice(("ann", "ann", "bob"))
        name = QUEUES[0] if user == "ann" else QUEUES[1]
        run, request = random.choice(
            [
                (open_calls.repeat_on_stream, Request("Watch", create_request={"key": name})),
                (open_calls.repeat_on_stream, Request("LeaseKeepAlive", ID=1)),
                (open_calls.observe, Request("Observe", name=name)),
                (open_calls.wait_in_queue, Request("Lock", name=name, lease=WAITER_LEASE)),
                (open_calls.wait_in_queue, Request("Campaign", name=name, lease=WAITER_LEASE)),
            ]
        )
        change = draw(random, random.choice(REVOCATIONS))
        concerned = random.choice((user, user, "ann", "bob"))
        change.fields.update(dict.fromkeys(change.fields.keys() & {"name", "role"}, concerned))
        if random.random() < 0.3:
            concerned, held = random.choice(PERMISSIONS)
            interval = {"key": held["key"], "range_end": held["range_end"]}
            change = Request("RoleRevokePermission", role=concerned, **interval)
        caller = random.choice((Caller(user), Caller(certificate=user)))
        if isinstance(self._log_in(user), Failure):
            caller = Caller(certificate=user)
        callers = [caller, caller]
        ends_password = concerned == user and change.name in ("UserDelete", "UserChangePassword")
        if run is not open_calls.repeat_on_stream and not ends_password:
            # Any change outdates a JWT, which fails only etcd's waiters (compatibility.md).
            callers[1] = Caller(certificate=user)
        run(self._sides, request, callers, lambda: self._sides.compare(change, ADMIN))
        self._forget_history()
        self._try_effects(change, [concerned])
        self._add_user(concerned)
        for each in USERS:
            self._log_in(each)

    def _log_in(self, user, password=PASSWORD):
        return self._sides.compare(Request("Authenticate", name=user, password=password), Caller())


def _then_create(server, request, caller):
    """Send a watch request that may get no response, and return the response to the next one."""
    with server.open(caller, request) as call:
        call.write(Request("Watch", create_request={"key": b"a"}))
        response = call.read()
        return response if isinstance(response, Failure) or response.created else call.read()
