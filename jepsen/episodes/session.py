"""The one client of a cluster at rest. It compares every answer with the model's."""

import contextlib
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, NoReturn

import grpc

from jepsen.checkers.explanations import by_fault
from jepsen.checkers.requests import difference, to_json
from jepsen.episodes import outcomes, steps, transport
from jepsen.episodes.outcomes import Stopped, Unanswered, Violation
from jepsen.episodes.transport import Route
from jepsen.model import RULES, access, keys, queues
from jepsen.model.rule import Refused, Wrong
from jepsen.model.state import Limits, State, User
from kvstore.api import errors
from kvstore.api.errors import Code, EtcdError, Status
from kvstore.api.rpcs import find_rpc
from kvstore.cluster.cluster import Cluster
from kvstore.cluster.credentials.rpc_errors import STALE_TOKEN
from kvstore.cluster.credentials.security import ROOT
from kvstore.cluster.members import probes
from kvstore.cluster.processes.launch import POLL_S
from kvstore.cluster.processes.server_version import is_kvstore
from kvstore.nemesis import tuning
from kvstore.nemesis.real_scene import RECOVERY_S
from kvstore.pb import rpc_pb2

ATTEMPTS: Final = 3
"""How often a call is sent if its token is stale, or if it is a read that gets no answer."""
UNKNOWN_TOKEN: Final = "invalid.1"
"""A token that no member has issued."""
_DENIALS: Final = (
    *STALE_TOKEN,
    "permission denied",
    "user name is empty",
    "user name not found",
    "user not found",
)
"""Endings of the errors for a caller without the right. etcd's versions choose differently."""
_READS: Final = (
    "Range",
    "RangeStream",
    "LeaseTimeToLive",
    "LeaseLeases",
    "MemberList",
    "Leader",
    "Observe",
    "Status",
    "Hash",
    "HashKV",
    "Snapshot",
    "Downgrade",
    "Check",
    "Watch",
    "AuthStatus",
    "Authenticate",
    "UserGet",
    "UserList",
    "RoleGet",
    "RoleList",
)
_UNTYPED_TIMEOUTS: Final = (errors.NOT_LEADER.message, "lease: renew timeout")
"""Errors of an election that etcd sends as UNKNOWN, besides those that `by_fault` knows."""
_STRICT_REFUSALS: Final = (errors.UNHEALTHY.message, errors.MEMBER_NOT_ENOUGH_STARTED.message)
"""With --strict-reconfig-check, any membership change may get these (CLU-07, CLU-08)."""
_SHOW_THE_REVISION: Final = ("KV/", "Lease/LeaseGrant", "Lease/LeaseRevoke", "Maintenance/Status")
"""The RPCs whose header must have the store's revision (GEN-04)."""


def _is_read(rpc: str) -> bool:
    return rpc.partition("/")[2] in _READS


def denials(route: Route, rpc: str) -> tuple[str, ...]:
    """Return the endings that a denial may have. Only some make a client log in again (AUT-20)."""
    is_on_keys = rpc in ("KV/Range", "KV/Put", "Watch/Watch")
    return STALE_TOKEN if is_on_keys and route.token == UNKNOWN_TOKEN else _DENIALS


def _may_precede_denial(status: Status) -> bool:
    """Return whether an error is about a malformed request or an alarm, which may come first."""
    is_malformed = status.code is Code.INVALID_ARGUMENT or status == errors.ELECTION_MISSING_LEADER
    return is_malformed or status.code in (Code.RESOURCE_EXHAUSTED, Code.DATA_LOSS)


@dataclass(slots=True)
class Tally:
    """The calls by RPC.

    Attributes:
        served, refused: those that got the right response, or an error that was due.
        unanswered: those that should have been served, but got no definite answer.
    """

    served: Counter[str] = field(default_factory=Counter)
    refused: Counter[str] = field(default_factory=Counter)
    unanswered: Counter[str] = field(default_factory=Counter)


class Session:
    """Sends requests, and raises `Violation` or `Unanswered` unless the answer is the right one.

    Attributes:
        absent: the members that a fault has taken away.
        steps: each fault and each request other than an answered read, to show in a finding.
        ended_tokens: tokens whose user was deleted or has a new password.
        last_writer: the member that got the last request other than a read.
        on_auth_call: called after each served call of the Auth service.
    """

    def __init__(
        self, cluster: Cluster, limits: Limits, tally: Tally, stop: threading.Event
    ) -> None:
        self.cluster = cluster
        self.state = State(limits, has_certificate=bool(cluster.tls and cluster.tls.cert))
        self.tally = tally
        self.stop = stop
        self.absent: set[int] = set()
        self.steps: list[steps.Step] = []
        self.ended_tokens: list[str] = []
        self.last_writer = 0
        self.on_auth_call: list[Callable[[], None]] = []
        self.has_range_stream = True
        self._tokens: dict[str, tuple[User, str]] = {}
        self._current: set[int] = set()
        self._cluster_id = self._term = 0
        self.adopt_members()

    @property
    def present(self) -> list[int]:
        return [number for number in self.cluster.numbers if number not in self.absent]

    def id_of(self, member: int) -> int:
        url = self.cluster.members[member].peer_url
        return next(each.ID for each in self.state.members.values() if url in each.peerURLs)

    def adopt_members(self) -> None:
        """Take the member list and the cluster's ID from a cluster that has just been founded."""
        # A simple token names a log index, for which etcd would wait on the new cluster.
        self._tokens.clear()
        self.ended_tokens.clear()
        self.after_fault()
        request = rpc_pb2.MemberListRequest(linearizable=True)
        listed = self.cluster.admin.call(self.present[0], "Cluster/MemberList", request, RECOVERY_S)
        self.state.members = {member.ID: member for member in listed.members}
        for number in self.cluster.numbers:  # a member publishes these after its start (CLU-16)
            self.expect_member(number, self.id_of(number))
        self._cluster_id = listed.header.cluster_id

    def expect_member(self, number: int, member_id: int) -> None:
        """Put a started member into the model's list, with the name and URLs of its flags."""
        member = self.cluster.members[number]
        self.state.members[member_id] = rpc_pb2.Member(
            ID=member_id,
            name=member.name,
            peerURLs=[member.peer_url],
            clientURLs=[self.cluster.client_urls[self.cluster.numbers.index(number)]],
            isLearner=member.learner,
        )

    def after_fault(self) -> None:
        """Wait until the present members serve. Raises NotInTime, MemberEnded."""
        self._current.clear()
        self.catch_up(*self.present)
        self._term = self._current_term()

    def catch_up(self, *members: int) -> None:
        """Wait until members have applied every write, so that their local reads are exact too."""
        for member in set(members) - self._current:
            probes.wait_until_serving(self.cluster, member, RECOVERY_S)
            self._current.add(member)

    def leader(self) -> int:
        """Return the leader. A busy machine can keep it from being found, which is no finding."""
        deadline = time.monotonic() + RECOVERY_S
        while (leader := self.cluster.leader_now()) is None:
            if self.stop.wait(POLL_S):
                raise Stopped
            self._current.clear()
            self.catch_up(*self.present)
            if time.monotonic() > deadline:
                raise Unanswered("leader", "the members served, but none led", is_steady=False)
        return leader

    def expect_running(self) -> None:
        """Raise MemberEnded if a member has crashed. A fault would start it again unnoticed."""
        for member in self.present:
            probes.require_running(self.cluster.members[member])

    def call(
        self,
        member: int,
        rpc: str,
        fields: dict[str, Any] | None = None,
        *,
        caller: str = ROOT,
        token: str = "",
        as_json: bool = False,
    ) -> Any:
        """Send a request and check its answer. Returns the response, or None for a due refusal.

        Args:
            caller: a user with a password, or "" for nobody.
            token: an invalid token to send, if `caller` is "".
        """
        request = find_rpc(rpc).request(**fields or {})
        is_read = _is_read(rpc) or keys.is_read(request)
        route = Route(self.cluster, member, token, as_json and transport.has_json_route(rpc))
        for attempt in range(1, ATTEMPTS + 1):
            route = self._prepare(route, rpc, caller)
            answer = self._send(route, rpc, request)
            if not isinstance(answer, Status) or attempt == ATTEMPTS:
                break
            if self.has_stale_token(caller, answer.message):
                del self._tokens[caller]
            elif is_read and self._is_unanswered(rpc, answer):
                # The read may have crashed the member, so a finding must be able to show it.
                text = f"{self.describe(route, rpc, request, caller)}, which got no answer"
                self.steps.append(steps.Sent(text, request, is_refused=True))
                self._current.clear()
            else:
                break
        if not is_read:
            self._current = {member}
            self.last_writer = member
            refusal = f', refused with "{answer.message}"' if isinstance(answer, Status) else ""
            text = self.describe(route, rpc, request, caller) + refusal
            self.steps.append(steps.Sent(text, request, is_refused=bool(refusal)))
        if isinstance(answer, Status) and (
            self._is_unanswered(rpc, answer) or self.has_stale_token(caller, answer.message)
        ):
            is_allowed = access.is_allowed(self.state, caller, rpc, request)
            if is_allowed and not self._due_refusals(rpc, request):
                self.tally.unanswered[rpc] += 1
            failure = f'failed with {answer.code.name} "{answer.message}"'
            self.give_up(rpc, f"{self.describe(route, rpc, request, caller)} {failure}")
        try:
            return self._check(route, rpc, request, caller, answer)
        except Violation as violation:
            text = f"{self.describe(route, rpc, request, caller)} {violation}"
            subjects = violation.subjects or self.subjects_of(request, caller)
            raise Violation(violation.kind, text, rpc, subjects) from None

    def subjects_of(self, request: Any, caller: str) -> set[steps.Subject]:
        """Return what a wrong answer to a request is probably about, if it lists no wrong item."""
        if self.state.auth.enabled and caller not in ("", ROOT):
            return {caller}
        is_about_a_range = getattr(request, "range_end", b"")
        return set() if is_about_a_range else steps.named_in(request)

    def has_stale_token(self, caller: str, error: str) -> bool:
        """Return whether an error asks a user to log in again, as after a long pause."""
        return bool(caller) and self.state.auth.enabled and error.endswith(STALE_TOKEN)

    def describe(self, route: Route, rpc: str, request: Any, caller: str) -> str:
        words = [outcomes.describe(rpc, request), f"on {self.cluster.members[route.member].name}"]
        if self.state.auth.enabled and caller != ROOT:
            nobody = "with an invalid token" if route.token else "without a token"
            words.append(f"from {caller}" if caller else nobody)
        if route.as_json:
            words.append("as JSON")
        return " ".join(words)

    def _prepare(self, route: Route, rpc: str, caller: str) -> Route:
        if self.stop.is_set():
            raise Stopped
        # The leader answers for leases, whichever member is asked (LSE-08, LSE-16).
        self.catch_up(*self.present if rpc.startswith("Lease/") else [route.member])
        return route._replace(token=self.token(route.member, caller)) if caller else route

    def token(self, member: int, caller: str) -> str:
        """Return a user's token. Without authentication it is an old one, which must be ignored."""
        users = self.state.auth.users
        for name, (user, token) in list(self._tokens.items()):
            if users.get(name) is not user:
                self.ended_tokens.append(token)
                del self._tokens[name]
        if self.state.auth.enabled and caller not in self._tokens:
            login = {"name": caller, "password": users[caller].password}
            response = self.call(member, "Auth/Authenticate", login, caller="")
            self._tokens[caller] = users[caller], response.token
        return self._tokens[caller][1] if caller in self._tokens else ""

    def log_out(self, caller: str) -> None:
        self._tokens.pop(caller, None)

    def _send(self, route: Route, rpc: str, request: Any) -> Any:
        """Return the response, or the `Status` of the error."""
        self.state.sent_at = time.monotonic()
        try:
            return transport.send(route, rpc, request)
        except EtcdError as error:
            return error.status
        finally:
            self.state.answered_at = time.monotonic()

    def _check(self, route: Route, rpc: str, request: Any, caller: str, answer: Any) -> Any:
        is_allowed = access.is_allowed(self.state, caller, rpc, request)
        if isinstance(answer, Status):
            is_due_denial = not is_allowed and answer.message.endswith(denials(route, rpc))
            if not (is_due_denial or self._is_excused(rpc, answer)):
                is_unknown = route.token == UNKNOWN_TOKEN
                denial = errors.INVALID_AUTH_TOKEN if is_unknown else errors.PERMISSION_DENIED
                self._check_refusal(rpc, request, answer, denial if is_allowed is False else None)
            self.tally.refused[rpc] += 1
            return None
        if is_allowed is False:
            raise Violation(outcomes.WRONGLY_ACCEPTED, "was served although it lacks permission")
        self._check_response(rpc, request, answer)
        self.check_header(route.member, rpc, getattr(answer, "header", rpc_pb2.ResponseHeader()))
        self.tally.served[rpc] += 1
        if rpc.startswith("Auth/"):
            for callback in self.on_auth_call:
                callback()
        return answer

    def _is_excused(self, rpc: str, status: Status) -> bool:
        """Return whether an error tells nothing about the server, and had no effect."""
        is_missing = rpc == "KV/RangeStream" and status.code is Code.UNIMPLEMENTED
        if is_missing and not is_kvstore(self.cluster.program) and not self.tally.served[rpc]:
            self.has_range_stream = False  # it is new in etcd 3.7
            return True
        if rpc.startswith("Auth/") and status == errors.CORRUPT:  # only kvstore refuses these
            return self.state.has_alarm(rpc_pb2.CORRUPT) and not _is_read(rpc)
        if rpc == "Cluster/MemberPromote" and status == errors.LEARNER_NOT_READY:
            return any(self.cluster.members[number].learner for number in self.cluster.numbers)
        if rpc == "Cluster/MemberAdd" and status in (errors.MEMBER_EXIST, errors.MEMBER_NOT_FOUND):
            # etcd makes an ID from the URL and the current second, so it may have been used.
            return self.state.sent_at - self.state.added_at < 1.0
        is_strict = not tuning.is_off("strict-reconfig-check", self.cluster.flags)
        changes_size = rpc in ("Cluster/MemberAdd", "Cluster/MemberRemove")
        return is_strict and changes_size and status.message in _STRICT_REFUSALS

    def _is_unanswered(self, rpc: str, status: Status) -> bool:
        """Return whether an error is one of a fault or a busy machine, and so proves nothing."""
        if self._is_excused(rpc, status) or status.message.endswith(STALE_TOKEN):
            return False
        # The leader may have changed since it was chosen.
        is_misdirected = rpc == "Maintenance/MoveLeader" and status == errors.NOT_LEADER
        is_untyped = status.code is Code.UNKNOWN and status.message.endswith(_UNTYPED_TIMEOUTS)
        return is_misdirected or is_untyped or by_fault(f"{status.code.name}: {status.message}")

    def _due_refusals(self, rpc: str, request: Any) -> tuple[Status, ...]:
        """Return the errors that a request must get. If there are none, the state is spoilt."""
        try:
            with contextlib.suppress(Wrong):
                RULES[rpc](self.state, request, find_rpc(rpc).response())
        except Refused as refused:
            return refused.statuses
        return ()

    def _check_refusal(self, rpc: str, request: Any, status: Status, denial: Status | None) -> None:
        due = self._due_refusals(rpc, request)
        if denial:  # any other error would tell the caller about the state
            due = (denial, *filter(_may_precede_denial, due))
        # These services pass errors on without their codes (CON-08).
        has_own_code = rpc not in queues.RULES
        for each in due:
            if each.message == status.message and (each.code is status.code or not has_own_code):
                return
        got = f'{status.code.name} "{status.message}"'
        instead = f', instead of {due[0].code.name} "{due[0].message}"' if due else ""
        raise Violation(outcomes.WRONGLY_REFUSED, f"was refused with {got}{instead}")

    def _check_response(self, rpc: str, request: Any, response: Any) -> None:
        try:
            expected = RULES[rpc](self.state, request, response)
        except Refused as refused:
            text = f'was not refused with "{refused.statuses[0].message}"'
            raise Violation(outcomes.WRONGLY_ACCEPTED, text) from None
        except Wrong as wrong:
            raise Violation(outcomes.WRONG_ANSWER, str(wrong)) from None
        if expected is not response and hasattr(expected, "header"):
            expected.header.MergeFrom(response.header)
        if response == expected:
            return
        # As JSON, the responses lack the headers inside a transaction.
        keys_only = any(getattr(part, "keys_only", False) for part in keys.parts(request))
        got = to_json(response, keys_only=keys_only)
        wanted = to_json(expected, keys_only=keys_only)
        if got != wanted:
            text = difference(got, wanted, "response")
            raise Violation(outcomes.WRONG_ANSWER, text, rpc, steps.differing(response, expected))

    def check_header(self, member: int, rpc: str, header: Any) -> None:
        """Check a header's fields. Only some RPCs must have them (GEN-01, GEN-04, GEN-05)."""
        self._term = max(self._term, header.raft_term)
        is_required = rpc.startswith(_SHOW_THE_REVISION)
        expected = {"cluster_id": self._cluster_id, "member_id": self.id_of(member)}
        if is_required:
            expected["revision"] = self.state.store.revision
        for name, value in expected.items():
            got = getattr(header, name)
            if got != value and (got or is_required):
                text = f"got {got} as header.{name}, instead of {value}"
                raise Violation(outcomes.WRONG_ANSWER, text)

    def give_up(self, rpc: str, text: str, kind: str = outcomes.NO_ANSWER) -> NoReturn:
        """Raise `Unanswered`, or MemberEnded if that is why no answer came."""
        self._current.clear()
        began = time.monotonic()
        self.catch_up(*self.present)
        is_prompt = time.monotonic() - began < probes.PROBE_TIMEOUT_S
        is_steady = is_prompt and 0 < self._term == self._current_term()
        raise Unanswered(rpc, text, is_steady=is_steady, kind=kind)

    def _current_term(self) -> int:
        with contextlib.suppress(grpc.RpcError):
            return int(self.cluster.status(self.present[0], transport.CALL_S).raftTerm)
        return 0
