"""Simple tokens, which clients send instead of a password (AUT-13, AUT-14).

A token is 16 random letters, a dot and the index of the log entry that granted it. Each member
keeps all tokens in its own memory and tracks their expiry itself, so a restart or a snapshot from
the leader invalidates them. Clients then log in again.

An unknown token costs one read index at most (`is_from_unapplied_entry`). etcd waits without a
limit until the entry with the token's index is applied, so a made-up index hangs the call.
"""

from collections import OrderedDict
from string import ascii_letters
from typing import ClassVar, Final, NamedTuple, Protocol

from kvstore.api.errors import INVALID_AUTH_TOKEN, EtcdError

TTL_S: Final = 300
"""Default of --auth-token-ttl: seconds after which an unused token expires."""
MAX_INDEX_DIGITS: Final = 19

LETTERS: Final = 16
MAX_TOKENS: Final = 100_000
"""Maximum number of tokens, about 30 MB; beyond it, the least recently used is evicted. bcrypt
allows a member some 15,000 logins in `TTL_S`, so only a longer TTL reaches the limit."""
RENEWAL_SHARE: Final = 0.01
"""Least time between two renewals of a token, as a fraction of the TTL."""


class Identity(NamedTuple):
    """The sender of a request. It goes into the log entry of a write (AUT-19)."""

    user: str
    revision: int
    """Auth revision at which the user was identified."""


class RandomChoices(Protocol):
    """The part of `random.SystemRandom` used to pick a token."""

    def choices(self, population: str, *, k: int) -> list[str]: ...


class Tokens(Protocol):
    """Issues and recognises tokens.

    Attributes:
        signed: whether a token proves itself. Only the member that was called then issues it, and
            `now` is Unix time. Otherwise every member issues it when it applies the login, and
            `now` is monotonic seconds.
    """

    signed: ClassVar[bool]

    def issue(self, identity: Identity, letters: str, index: int, now: float) -> str:
        """Return a token for a user whose password was right.

        Args:
            letters: from `pick_letters`, chosen by the member that proposed the login.
            index: index of the log entry.

        Raises:
            EtcdError: VERIFY_ONLY.
        """

    def identify(self, token: str, revision: int, now: float) -> Identity:
        """Return who a token belongs to. `revision` is the current auth revision.

        Raises EtcdError: INVALID_AUTH_TOKEN.
        """

    def owner(self, token: str) -> str:
        """Return the user of a token that is known here, or "". The token may have expired."""

    def forget_user(self, user: str) -> None:
        """Revoke the user's tokens: the password has changed or the user is deleted."""

    def clear(self) -> None:
        """Revoke all tokens."""


def pick_letters(random: RandomChoices) -> str:
    """Return the secret part of a new token. `random` must be cryptographically secure."""
    return "".join(random.choices(ascii_letters, k=LETTERS))


def is_from_unapplied_entry(token: str, applied: int) -> bool:
    """Return whether an unknown token names an entry that is not applied here yet.

    A member that lags behind may catch up with the leader, then check the token again.
    """
    index = token.rpartition(".")[2]
    is_number = index.isascii() and index.isdecimal() and len(index) <= MAX_INDEX_DIGITS
    return is_number and int(index) > applied


class SimpleTokens:
    __slots__ = ("_by_user", "_limit", "_renewal_s", "_tokens", "_ttl_s")

    signed: ClassVar[bool] = False

    def __init__(self, ttl_s: float = TTL_S, limit: int = MAX_TOKENS) -> None:
        self._ttl_s = ttl_s
        self._renewal_s = ttl_s * RENEWAL_SHARE
        self._limit = limit
        self._tokens: OrderedDict[str, tuple[Identity, float]] = OrderedDict()
        """Token -> (identity, time of its last renewal), least recently used first."""
        self._by_user: dict[str, set[str]] = {}

    def issue(self, identity: Identity, letters: str, index: int, now: float) -> str:
        self._drop_expired(now)
        if len(self._tokens) >= self._limit:
            self._drop(next(iter(self._tokens)))
        token = f"{letters}.{index}"
        self._tokens[token] = identity, now
        self._by_user.setdefault(identity.user, set()).add(token)
        return token

    def identify(self, token: str, revision: int, now: float) -> Identity:
        """Return the user, at the current revision, and renew the token; see `Tokens`."""
        entry = self._tokens.get(token)
        if entry is None:
            raise EtcdError(INVALID_AUTH_TOKEN)
        identity, renewed_at = entry
        unused_s = now - renewed_at
        if unused_s >= self._ttl_s:
            raise EtcdError(INVALID_AUTH_TOKEN)
        if unused_s > self._renewal_s or identity.revision != revision:
            identity = Identity(identity.user, revision)
            self._tokens[token] = identity, now
            self._tokens.move_to_end(token)
        return identity

    def owner(self, token: str) -> str:
        entry = self._tokens.get(token)
        return entry[0].user if entry else ""

    def forget_user(self, user: str) -> None:
        """Revoke the user's tokens (AUT-14)."""
        for token in self._by_user.pop(user, ()):
            del self._tokens[token]

    def clear(self) -> None:
        self._tokens.clear()
        self._by_user.clear()

    def __len__(self) -> int:
        """Return the number of tokens, including some that have expired."""
        return len(self._tokens)

    def _drop_expired(self, now: float) -> None:
        while self._tokens:
            token, (_, renewed_at) = next(iter(self._tokens.items()))
            if now - renewed_at < self._ttl_s:
                return
            self._drop(token)

    def _drop(self, token: str) -> None:
        identity, _ = self._tokens.pop(token)
        self._by_user[identity.user].remove(token)
