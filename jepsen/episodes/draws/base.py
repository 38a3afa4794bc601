"""The base of all draws: the episode's keys, and the choice of member, caller and protocol."""

from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, Final, NamedTuple

from jepsen.episodes.session import Session
from jepsen.episodes.watches import Watches
from jepsen.model.state import EVERYTHING
from kvstore.client import prefix_end
from kvstore.cluster.credentials.security import ROOT

Fields = dict[str, Any]

_KEYS: Final = (b"a", b"a/a", b"b", b"c")
_ODD_KEYS: Final = (b"\0", b"a\0", b"aa", b"\xff", b"\xff\xff", b"b\x80\xfe", b"b" * 600)
"""Each episode has one of these: the ends of the key space, neighbours, and a long key."""
_MIXING_SHARE: Final = 0.3
OTHERS: Final = 0.4
"""The usual share of the requests that root does not send."""


class Draws:
    """Draws and sends the requests of one episode.

    Attributes:
        random: replaced for each request, so that one odd outcome does not change later draws.
        mixes: whether a transaction that writes may also read at a revision. That can make etcd's
            members differ (issue 18667), which would end most episodes early if all had it.
        first_revision: the store's revision when the episode began.
        watches: the streams that stay open until the episode ends.
        has_users: whether the episode may enable authentication.
        has_json: whether the members serve the JSON gateway.
    """

    def __init__(
        self, session: Session, random: Random, *, has_users: bool, has_json: bool
    ) -> None:
        self.session = session
        self.state = session.state
        self.random = random
        self.keys = sorted([*_KEYS, random.choice(_ODD_KEYS)])
        self.mixes = random.random() < _MIXING_SHARE
        self.first_revision = self.state.store.revision
        self.watches: list[Watches] = []
        self.has_users = has_users
        self.has_json = has_json

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick[T](self, choices: Sequence[T]) -> T:
        """Choose with one random number, however many choices there are."""
        return choices[int(self.random.random() * len(choices))]

    def known_or[T](self, known: Iterable[T], others: Sequence[T]) -> T:
        """Choose mostly from what exists, and else from `others`."""
        existing = list(known)
        return self.pick(existing if self.chance(0.85) and existing else others)

    def key(self) -> bytes:
        return self.pick(self.keys)

    def interval(self) -> Fields:
        """Draw `key` and `range_end` in any of their forms, an empty range too."""
        start = self.key()
        other = self.key()
        low, high = sorted((start, other))
        return self.pick(
            [
                {"key": start},
                {"key": start, "range_end": prefix_end(start)},
                {"key": start, "range_end": b"\0"},
                {"key": low, "range_end": high + b"\0"},
                {"key": start, "range_end": other},
                dict(EVERYTHING),
            ]
        )

    def revision(self) -> int:
        """Draw a revision, most often at or next to the newest one or the compaction."""
        store = self.state.store
        compacted = store.compact_revision if store.compact_revision > 1 else self.first_revision
        edges = [store.revision - 1, store.revision, store.revision + 1]
        edges += [compacted - 1, compacted, compacted + 1]
        within = self.pick(range(self.first_revision, store.revision + 1))
        return max(self.pick([*edges, within, within, within]), 1)

    def member(self) -> int:
        return self.pick(self.session.present)

    def caller(self, others: float) -> str:
        """Draw root, or in a share of `others` another user or nobody."""
        users = self.state.auth.users
        names = sorted(name for name, user in users.items() if user.password and name != ROOT)
        other = self.pick([*names * 3, ""])
        return other if self.chance(others) and self.state.auth.enabled else ROOT

    def as_json(self) -> bool:
        # With users, etcd's gateway refuses a client whose certificate has a name (HTP-13).
        has_named_certificate = self.session.cluster.tls is not None and self.state.auth.enabled
        return self.chance(0.15) and self.has_json and not has_named_certificate

    def send(self, rpc: str, fields: Fields | None = None, *, others: float = OTHERS) -> Any:
        """Send a request. Returns its response, or None if it was rightly refused."""
        member = self.member()
        caller = self.caller(others)
        as_json = self.as_json()
        return self.session.call(member, rpc, fields, caller=caller, as_json=as_json)


class RequestKind(NamedTuple):
    """A kind of request.

    Attributes:
        weight: its share of the requests in a set-up; 0 if it may only come last.
        is_change: whether it is meant to change the state, and so may come before a fault.
    """

    name: str
    send: Callable[[Draws], object]
    weight: float
    is_change: bool = True
