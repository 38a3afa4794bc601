"""How long simple tokens last, and which are refused."""

from __future__ import annotations

import random
import re

import pytest

from kvstore.api.errors import EtcdError
from kvstore.server.auth.tokens import (
    TTL_S,
    Identity,
    SimpleTokens,
    may_come,
    pick_letters,
)

ANN = Identity("ann", 5)


def is_known(tokens: SimpleTokens, token: str, now: float) -> bool:
    try:
        return tokens.identify(token, 5, now).user == "ann"
    except EtcdError as error:
        assert error.message == "etcdserver: invalid auth token"
        return False


def test_a_token_has_random_letters_and_the_index() -> None:
    """AUT-13."""
    letters = pick_letters(random.Random(1))
    token = SimpleTokens().issue(ANN, letters, 80, 0.0)
    assert re.fullmatch(r"[a-zA-Z]{16}\.80", token)


def test_a_token_ends_when_it_is_not_used_for_its_ttl() -> None:
    """AUT-14."""
    tokens = SimpleTokens()
    token = tokens.issue(ANN, "a" * 16, 1, 0.0)
    assert is_known(tokens, token, TTL_S - 1)
    assert is_known(tokens, token, 2 * TTL_S - 2)
    assert not is_known(tokens, token, 3 * TTL_S - 2)


def test_a_token_stands_for_the_current_revision() -> None:
    """AUT-16: only signed tokens grow old by a change of permissions."""
    tokens = SimpleTokens()
    token = tokens.issue(ANN, "a" * 16, 1, 0.0)
    assert tokens.identify(token, 5, 1.0) == ("ann", 5)
    assert tokens.identify(token, 9, 1.0) == ("ann", 9)


def test_unknown_tokens_are_refused_whatever_their_index() -> None:
    """AUT-17: etcd waits without a limit for an index of the future."""
    tokens = SimpleTokens()
    assert not any(is_known(tokens, token, 0.0) for token in ("", "x", "x.1", "x.99999999"))


def test_the_token_unused_for_longest_makes_room() -> None:
    tokens = SimpleTokens(limit=2)
    first, second = (tokens.issue(ANN, letter * 16, 1, 0.0) for letter in "ab")
    assert is_known(tokens, first, 10.0)
    third = tokens.issue(ANN, "c" * 16, 1, 11.0)
    assert [is_known(tokens, token, 12.0) for token in (first, second, third)] == [
        True,
        False,
        True,
    ]


def test_expired_tokens_leave_the_memory() -> None:
    tokens = SimpleTokens()
    for index in range(10):
        tokens.issue(ANN, "a" * 16, index, 0.0)
    tokens.issue(ANN, "a" * 16, 10, TTL_S)
    assert len(tokens) == 1


def test_only_the_tokens_of_one_user_are_forgotten() -> None:
    """AUT-14."""
    tokens = SimpleTokens()
    ann, bob = (tokens.issue(Identity(name, 5), name * 5, 1, 0.0) for name in ("ann", "bob"))
    tokens.forget_user("bob")
    assert is_known(tokens, ann, 1.0)
    assert not is_known(tokens, bob, 1.0)


@pytest.mark.parametrize(
    ("token", "coming"),
    [("x.11", True), ("x.10", False), ("x." + "9" * 19, True), ("x." + "9" * 20, False),
     ("x", False), ("x.", False), ("x.-1", False), ("x.²", False), ("x." + "9" * 9999, False)],
)  # fmt: skip
def test_waiting_is_worthwhile_for_later_entries_only(token: str, coming: bool) -> None:
    """AUT-13."""
    assert may_come(token, applied=10) is coming
