"""Checks authorization decisions while the simulated users' permissions change.

The reference is the auth state after each entry that changed it, as the first member applied it.
All other members must match it. A write is checked against the state at its log index. A response
has no index, so some state must allow it, from the newest one acknowledged before the request
onwards.

The permissions that a request needs are computed independently of the server's rules. The
trade-off: the state itself is the server's (`AuthStore`), which other tests compare with etcd's.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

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
from kvstore.testing.simulation.machines.loop import Violation
from kvstore.testing.simulation.machines.node import Node

USERS: Final = ("u0", "u1", "u2")
"""The users whose permissions change. All clients but `RandomClient` ones log in as root."""
OPERATOR: Final = "operator"
"""The root client that changes alarms, moves leaders and defragments."""
_WRITE_REQUESTS: Final = (rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest)
_ROOT_ONLY: Final = rpc_pb2.HashKVRequest, rpc_pb2.CompactionRequest, rpc_pb2.AlarmRequest
_CLIENT_WRITE_KINDS: Final = frozenset((Kind.PUT, Kind.DELETE_RANGE, Kind.TXN, Kind.LEASE_REVOKE))
"""Kinds of entries that clients ask for, and that write keys."""
_REQUESTS: Final = {rpc.path: rpc.request for rpc in rpcs_of("Auth")}


class AuthState(NamedTuple):
    """Users and permissions after one log entry."""

    at: int
    """Index of the entry."""
    change: tuple[str, bytes]
    """What the entry did; see `change_key`."""
    enabled: bool
    revision: int
    records: tuple[tuple[bytes, bytes], ...]
    """All records of the table AUTH."""
    grants: Mapping[str, Grants]
    tokens_revoked_at: Mapping[str, int]
    """User -> index of the entry that invalidated the user's earlier tokens."""


def change_key(path: str, request: Any) -> tuple[str, bytes]:
    """Return a key that identifies an auth change, ignoring passwords and their hashes."""
    stripped = type(request).FromString(request.SerializeToString())
    for field in ("password", "hashedPassword"):
        if field in stripped.DESCRIPTOR.fields_by_name:
            stripped.ClearField(field)
    return path, stripped.SerializeToString(deterministic=True)


@dataclass(slots=True)
class AuthRequest:
    """A request, and the user who sent it."""

    client: str
    user: str
    token: str
    request: Any
    known: int
    """Position of the oldest auth state that the server may use for this request."""


class AuthOracle:
    """The reference sequence of auth states, and the clients' tokens.

    Attributes:
        tokens: client -> its token.
        awaiting_login: clients that need a token; `users.Administrator` gets them one.
    """

    def __init__(
        self, count: Callable[[str], None], range_at: Callable[[bytes, bytes, int], list[KeyValue]]
    ) -> None:
        """The arguments are the methods of `Checks` with the same names."""
        self.tokens: dict[str, str] = {}
        self.awaiting_login: dict[str, None] = {}
        self.states = [AuthState(0, ("", b""), False, 1, (), {}, {})]
        self._count = count
        self._range_at = range_at
        self._indexes = [0]
        self._acknowledged = 0
        """Position of the newest state whose change has been acknowledged."""

    @property
    def enabled(self) -> bool:
        """Whether authentication is enabled in the newest auth state."""
        return self.states[-1].enabled

    def user_of(self, client: str) -> str:
        """Return a client's user name. Clients `c<n>` and `t<n>` are ordinary users."""
        kind = client[:1]
        number = client[1:]
        return USERS[int(number) % len(USERS)] if kind in "ct" and number.isdigit() else ROOT

    # Observing the members.

    def changed(self, node: Node, body: bytes, index: int) -> None:
        """Record an applied auth change. If another member applied it first, compare the states."""
        if body[0] == LOGIN:
            return
        path = path_of(body)
        change = change_key(path, _REQUESTS[path].FromString(body[1:]))
        state = self._state(node, index, change)
        if index > self._indexes[-1]:
            self.states.append(state)
            self._indexes.append(index)
            self._count(f"users: {path.rpartition('/')[2]}")
        else:
            self.compare(node, index)

    def _state(self, node: Node, index: int, change: tuple[str, bytes]) -> AuthState:
        store = node.member.applier.users.store
        tokens_revoked_at = dict(self.states[-1].tokens_revoked_at)
        name = change[0].rpartition("/")[2]
        if name == "AuthDisable":
            tokens_revoked_at = dict.fromkeys((ROOT, *USERS), index)
        elif name in ("UserDelete", "UserChangePassword"):
            request: Any = _REQUESTS[change[0]].FromString(change[1])
            tokens_revoked_at[request.name] = index
        records = tuple(node.backend.scan(AUTH, b"", None))
        grants = {name: store.permissions.of(name) for name in store.user_list()}
        return AuthState(
            index, change, store.enabled, store.revision, records, grants, tokens_revoked_at
        )

    def compare(self, node: Node, index: int) -> None:
        """Raise Violation unless a member's auth state equals the reference at this index."""
        store = node.member.applier.users.store
        expected = self.states[self._position(index)]
        found = store.enabled, store.revision, tuple(node.backend.scan(AUTH, b"", None))
        if found != (expected.enabled, expected.revision, expected.records):
            raise Violation(f"{node.name} at index {index} has the users {found}, not {expected}")

    def _position(self, index: int) -> int:
        return bisect_right(self._indexes, index) - 1

    def check_write(self, node: Node, revision: int, events: Sequence[Event]) -> None:
        """Check that the author of a new revision had permission at that log index."""
        index = node.writing
        state = self.states[self._position(index - 1)]
        if not state.enabled:
            return
        [(_, _, data)] = node.member.raft.log.slice(index, index + 1, 1 << 40)
        keys = [event[1] for event in events]
        if data[0] != Kind.AS_USER:
            if data[0] in _CLIENT_WRITE_KINDS:
                raise Violation(f"nobody has asked for {keys}, but it was written at {revision}")
            return
        identity, data = decode_as(data)
        if data[0] not in _CLIENT_WRITE_KINDS or not identity.user:
            return
        grants = state.grants.get(identity.user, NOBODY)
        if grants.root and data[0] == Kind.LEASE_REVOKE:
            return
        if identity.revision < state.revision:
            raise Violation(
                f"{identity} asked for {keys} before users changed, but it was written at"
                f" {revision} under {state.revision}"
            )
        for key in (*keys, *self._keys_sharing_leases(revision, events)):
            if not grants.write.covers(key):
                raise Violation(
                    f"{identity.user} may not write {key!r}, but it was written at {revision},"
                    f" or is bound to the lease of {keys}"
                )
        self._count("users: write")

    def _keys_sharing_leases(self, revision: int, events: Sequence[Event]) -> list[bytes]:
        """Return the existing keys that share a lease with the keys that were put."""
        leases = {KeyValue.FromString(event[2]).lease for event in events if event[0] == PUT}
        if not any(leases):
            return []
        before = self._range_at(b"", b"\xff", revision - 1)
        return [kv.key for kv in before if kv.lease and kv.lease in leases]

    # Checking requests and responses.

    def note_request(self, client: str, node: Node, request: Any) -> AuthRequest:
        oldest_state = self._acknowledged
        if node.up and not _is_linearizable(request):
            oldest_state = min(oldest_state, self._position(node.member.applied_index))
        token = self.tokens.get(client, "")
        return AuthRequest(client, self.user_of(client), token, request, oldest_state)

    def acknowledged(self, since: int, change: tuple[str, bytes]) -> None:
        """Record an acknowledged change. `since` is the number of states when it was sent."""
        for position, state in enumerate(self.states[since:], since):
            if state.change == change:
                self._acknowledged = max(self._acknowledged, position)
                return
        raise Violation(f"{change} was acknowledged, and no member has done it")

    def credentials(self, client: str) -> dict[str, str]:
        """Return the metadata with a client's token. Queue a login if it needs one."""
        if client in self.tokens:
            return {"token": self.tokens[client]}
        if self.enabled:
            self.awaiting_login[client] = None
        return {}

    def heard(self, client: str, shown: Mapping[str, str], text: str) -> None:
        """Queue a new login if the error `text` rejects the client's current token (`shown`)."""
        if text.endswith(INVALID_AUTH_TOKEN.message) and self.credentials(client) == shown:
            self.tokens.pop(client, None)
            self.awaiting_login[client] = None

    def check_response(self, auth_request: AuthRequest, refusal: str) -> None:
        """Raise Violation unless some possible auth state explains the success or the denial.

        `refusal` is the error, or "" for a success.
        """
        who = f"{auth_request.client}, user {auth_request.user},"
        request = auth_request.request
        if not refusal:
            if not any(
                self._allows(state, auth_request) for state in self.states[auth_request.known :]
            ):
                raise Violation(f"{who} was answered without the right to ask: {request}")
            self._count("users: answered" if self.enabled else "users: off")
        elif refusal.endswith(PERMISSION_DENIED.message):
            states = self.states[auth_request.known :]
            if not _has_lease(request) and all(
                self._allows(state, auth_request) for state in states
            ):
                raise Violation(f"{who} was answered {refusal!r} and may ask: {request}")
            self._count("users: denied")

    def _allows(self, state: AuthState, auth_request: AuthRequest) -> bool:
        if not state.enabled or isinstance(auth_request.request, rpc_pb2.AuthenticateRequest):
            return True
        grants = state.grants.get(auth_request.user)
        token_index = int(auth_request.token.rpartition(".")[2] or 0)
        if (
            grants is None
            or not token_index
            or token_index < state.tokens_revoked_at.get(auth_request.user, 0)
        ):
            return False
        if grants.root or isinstance(auth_request.request, _ROOT_ONLY):
            return grants.root
        return all(
            (grants.write if writes else grants.read).covers(key, end)
            for writes, key, end in needs(auth_request.request)
        )


def _is_linearizable(request: Any) -> bool:
    """Return whether a request is authorized against the newest state. Serializable reads and
    watches use the member's local state, which may be stale (AUT-19)."""
    if isinstance(request, rpc_pb2.RangeRequest):
        return not request.serializable
    return isinstance(request, _WRITE_REQUESTS)


def _has_lease(request: Any) -> bool:
    """Return whether the request also needs permission for the keys of a lease."""
    if isinstance(request, rpc_pb2.TxnRequest):
        return any(_has_lease(part) for part in _parts(request))
    return bool(getattr(request, "lease", 0)) or isinstance(request, rpc_pb2.LeaseRevokeRequest)


def _parts(request: rpc_pb2.TxnRequest) -> Iterator[Any]:
    for op in (*request.success, *request.failure):
        yield getattr(op, op.WhichOneof("request") or "")


def needs(request: Any) -> Iterator[tuple[bool, bytes, bytes]]:
    """Yield (needs WRITE, key, range_end) for each range that a request could touch."""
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
