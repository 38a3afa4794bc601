"""Judges what simulated users may do, while their permissions change.

The reference is the history of users and roles: the state after each entry that changed them, as
the first member applied it. All others must come to the same. A write is judged at its place in the
log. A client knows no places, so its answer must have been allowed by some state between the
newest one that was acknowledged when it asked, and the newest one of all.

What is needed for a request is worked out here once more, without the server's own rules. The
trade-off: the state itself is the server's (`AuthStore`), which other tests compare with etcd's.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvstore.api.errors import INVALID_AUTH_TOKEN, PERMISSION_DENIED
from kvstore.api.rpcs import rpcs_of
from kvstore.pb import rpc_pb2
from kvstore.pb.kv_pb2 import KeyValue
from kvstore.server.apply.users import LOGIN, path_of
from kvstore.server.auth.permissions import NOBODY, ROOT, Grants
from kvstore.server.mvcc.store import PUT, Event
from kvstore.server.node.as_user import decode_as
from kvstore.server.node.request import Kind
from kvstore.server.storage.backend.contract import AUTH
from kvstore.testing.world.loop import Violation

if TYPE_CHECKING:
    from jepsen.sim.checks import Checks
    from kvstore.testing.world.node import Node

USERS: Final = ("u0", "u1", "u2")
"""The users whose permissions change. All clients but `Mixed` ones come as root."""
OPERATOR: Final = "operator"
"""One of them, who also moves leaders and defragments."""
_BY_LOG: Final = (rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest)
_ROOT_ONLY: Final = rpc_pb2.HashKVRequest, rpc_pb2.CompactionRequest, rpc_pb2.AlarmRequest
_CLIENTS: Final = frozenset((Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.LEASE_REVOKE))
"""Kinds of entries that clients ask for, and that write keys."""
_REQUESTS: Final = {rpc.path: rpc.request for rpc in rpcs_of("Auth")}


class State(NamedTuple):
    """Users and permissions after one log entry."""

    at: int
    """Index of the entry."""
    change: tuple[str, bytes]
    """What the entry did; see `name_of`."""
    enabled: bool
    revision: int
    records: tuple[tuple[bytes, bytes], ...]
    """All of table AUTH."""
    grants: Mapping[str, Grants]
    ended: Mapping[str, int]
    """User -> index of the entry that ended all tokens granted before."""


def name_of(path: str, request: Any) -> tuple[str, bytes]:
    """Return what tells one change of users from another: passwords and hashes do not count."""
    kept = type(request).FromString(request.SerializeToString())
    for field in ("password", "hashedPassword"):
        if field in kept.DESCRIPTOR.fields_by_name:
            kept.ClearField(field)
    return path, kept.SerializeToString(deterministic=True)


@dataclass(slots=True)
class Claim:
    """A request, and the user who sent it."""

    client: str
    user: str
    token: str
    request: Any
    known: int
    """Position of the oldest state that may decide on it."""


class Rights:
    """The history of users and roles, and what clients show for themselves.

    Attributes:
        tokens: client -> its token.
        strangers: clients that need a token; `users.Administrator` gets them one.
    """

    def __init__(self, checks: Checks) -> None:
        self.tokens: dict[str, str] = {}
        self.strangers: dict[str, None] = {}
        self.states = [State(0, ("", b""), False, 1, (), {}, {})]
        self._checks = checks
        self._indexes = [0]
        self._known = 0
        """Position of the newest state that anybody was told of."""

    @property
    def enabled(self) -> bool:
        """Whether authentication is on, as far as any member knows."""
        return self.states[-1].enabled

    def user_of(self, client: str) -> str:
        """Return who a client is: `c<n>` and `t<n>` are ordinary users."""
        kind, number = client[:1], client[1:]
        return USERS[int(number) % len(USERS)] if kind in "ct" and number.isdigit() else ROOT

    # What members do.

    def changed(self, node: Node, body: bytes, index: int) -> None:
        """Compare a change of users with what it did on other members."""
        if body[0] == LOGIN:
            return
        path = path_of(body)
        change = name_of(path, _REQUESTS[path].FromString(body[1:]))
        state = self._state(node, index, change)
        if index > self._indexes[-1]:
            self.states.append(state)
            self._indexes.append(index)
            self._checks.count(f"users: {path.rpartition('/')[2]}")
        else:
            self.compare(node, index)

    def _state(self, node: Node, index: int, change: tuple[str, bytes]) -> State:
        store, ended = node.member.applier.users.store, dict(self.states[-1].ended)
        name = change[0].rpartition("/")[2]
        if name == "AuthDisable":
            ended = dict.fromkeys((ROOT, *USERS), index)
        elif name in ("UserDelete", "UserChangePassword"):
            request: Any = _REQUESTS[change[0]].FromString(change[1])
            ended[request.name] = index
        records = tuple(node.backend.scan(AUTH, b"", None))
        grants = {name: store.permissions.of(name) for name in store.user_list()}
        return State(index, change, store.enabled, store.revision, records, grants, ended)

    def compare(self, node: Node, index: int) -> None:
        """Equal index, equal users. Raises Violation."""
        store, known = node.member.applier.users.store, self.states[self._position(index)]
        found = store.enabled, store.revision, tuple(node.backend.scan(AUTH, b"", None))
        if found != (known.enabled, known.revision, known.records):
            raise Violation(f"{node.name} at index {index} has the users {found}, not {known}")

    def _position(self, index: int) -> int:
        return bisect_right(self._indexes, index) - 1

    def wrote(self, node: Node, revision: int, events: Sequence[Event]) -> None:
        """Whoever wrote a new revision was allowed to, at that place in the log."""
        index = node.writing
        state = self.states[self._position(index - 1)]
        if not state.enabled:
            return
        [(_, _, data)] = node.member.raft.log.slice(index, index + 1, 1 << 40)
        keys = [event[1] for event in events]
        if data[0] != Kind.AS_USER:
            if data[0] in _CLIENTS:
                raise Violation(f"nobody has asked for {keys}, but it was written at {revision}")
            return
        identity, data = decode_as(data)
        if data[0] not in _CLIENTS or not identity.user:
            return
        grants = state.grants.get(identity.user, NOBODY)
        if grants.root and data[0] == Kind.LEASE_REVOKE:
            return
        if identity.revision < state.revision:
            raise Violation(
                f"{identity} asked for {keys} before users changed, but it was written at"
                f" {revision} under {state.revision}"
            )
        for key in (*keys, *self._attached(revision, events)):
            if not grants.write.covers(key):
                raise Violation(
                    f"{identity.user} may not write {key!r}, but it was written at {revision},"
                    f" or is bound to the lease of {keys}"
                )
        self._checks.count("users: write")

    def _attached(self, revision: int, events: Sequence[Event]) -> list[bytes]:
        """Return the keys that will end with the same leases as those that were put."""
        leases = {KeyValue.FromString(event[2]).lease for event in events if event[0] == PUT}
        if not any(leases):
            return []
        before = self._checks.range_at(b"", b"\xff", revision - 1)
        return [kv.key for kv in before if kv.lease and kv.lease in leases]

    # What clients ask and are told.

    def ask(self, client: str, node: Node, request: Any) -> Claim:
        """Note a request before it is sent."""
        known = self._known
        if node.up and not _is_linearizable(request):
            known = min(known, self._position(node.member.applied_index))
        token = self.tokens.get(client, "")
        return Claim(client, self.user_of(client), token, request, known)

    def acknowledged(self, since: int, change: tuple[str, bytes]) -> None:
        """Note that an administrator was told of a change, asked for when there were `since`
        states. From now on it holds for everybody."""
        for position, state in enumerate(self.states[since:], since):
            if state.change == change:
                self._known = max(self._known, position)
                return
        raise Violation(f"{change} was acknowledged, and no member has done it")

    def credentials(self, client: str) -> dict[str, str]:
        """Return the metadata by which a client shows who it is."""
        if client in self.tokens:
            return {"token": self.tokens[client]}
        if self.enabled:
            self.strangers[client] = None
        return {}

    def heard(self, client: str, shown: Mapping[str, str], text: str) -> None:
        """Let a client log in again if its token is not valid any more."""
        if text.endswith(INVALID_AUTH_TOKEN.message) and self.credentials(client) == shown:
            self.tokens.pop(client, None)
            self.strangers[client] = None

    def judge(self, claim: Claim, refusal: str) -> None:
        """Some state must have allowed what was answered, and one must have denied what was denied.

        Args:
            refusal: the error; "" if there was none.

        Raises:
            Violation.
        """
        who, request = f"{claim.client}, user {claim.user},", claim.request
        if not refusal:
            if not any(self._allows(state, claim) for state in self.states[claim.known :]):
                raise Violation(f"{who} was answered without the right to ask: {request}")
            self._checks.count("users: answered" if self.enabled else "users: off")
        elif refusal.endswith(PERMISSION_DENIED.message):
            states = self.states[claim.known :]
            if not _has_lease(request) and all(self._allows(state, claim) for state in states):
                raise Violation(f"{who} was answered {refusal!r} and may ask: {request}")
            self._checks.count("users: denied")

    def _allows(self, state: State, claim: Claim) -> bool:
        if not state.enabled or isinstance(claim.request, rpc_pb2.AuthenticateRequest):
            return True
        grants = state.grants.get(claim.user)
        granted = int(claim.token.rpartition(".")[2] or 0)
        if grants is None or not granted or granted < state.ended.get(claim.user, 0):
            return False
        if grants.root or isinstance(claim.request, _ROOT_ONLY):
            return grants.root
        return all(
            (grants.write if writes else grants.read).covers(key, end)
            for writes, key, end in needs(claim.request)
        )


def _is_linearizable(request: Any) -> bool:
    """Return whether an old state cannot decide. Serializable reads, watches and the like are
    answered by what a member knows, which may be old (AUT-19)."""
    if isinstance(request, rpc_pb2.RangeRequest):
        return not request.serializable
    return isinstance(request, _BY_LOG)


def _has_lease(request: Any) -> bool:
    """Return whether the keys of a lease count, too."""
    if isinstance(request, rpc_pb2.TxnRequest):
        return any(_has_lease(part) for part in _parts(request))
    return bool(getattr(request, "lease", 0)) or isinstance(request, rpc_pb2.LeaseRevokeRequest)


def _parts(request: rpc_pb2.TxnRequest) -> Iterator[Any]:
    for op in (*request.success, *request.failure):
        yield getattr(op, op.WhichOneof("request") or "")


def needs(request: Any) -> Iterator[tuple[bool, bytes, bytes]]:
    """Yield (whether it takes WRITE, key, range_end) for all that a request could touch."""
    match request:
        case rpc_pb2.RangeRequest(key=key, range_end=end):
            yield False, key, end
        case rpc_pb2.WatchCreateRequest(key=key, range_end=end):
            yield False, key, end
        case rpc_pb2.PutRequest(key=key):
            yield True, key, b""
            if request.prev_kv:
                yield False, key, b""
        case rpc_pb2.DeleteRangeRequest(key=key, range_end=end):
            yield True, key, end
            if request.prev_kv:
                yield False, key, end
        case rpc_pb2.TxnRequest():
            for compare in request.compare:
                yield False, compare.key, compare.range_end
            for part in _parts(request):
                yield from needs(part)
