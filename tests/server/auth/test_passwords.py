"""Passwords become hashes before they are proposed, and are checked as etcd does."""

from __future__ import annotations

from typing import Any

import pytest

from kvstore.api.errors import EtcdError
from kvstore.pb.auth_pb2 import UserAddOptions
from kvstore.pb.rpc_pb2 import AuthUserAddRequest, AuthUserChangePasswordRequest
from kvstore.server.auth.passwords import (
    DEFAULT_COST,
    MAX_PASSWORD_BYTES,
    MIN_COST,
    hash_password,
    is_right,
    usable_cost,
    without_password,
)


@pytest.mark.parametrize("password", ["secret", "", "with\0zero", "ü" * 36])
def test_only_the_same_password_is_right(password: str) -> None:
    """AUT-12."""
    hashed = hash_password(password, MIN_COST).encode()
    assert is_right(password, hashed)
    assert not is_right("x" + password, hashed)


def test_a_password_of_73_bytes_cannot_be_set_but_logs_in_by_its_first_72() -> None:
    longest = "p" * MAX_PASSWORD_BYTES
    with pytest.raises(EtcdError, match=r"^bcrypt: password length exceeds 72 bytes$"):
        hash_password(longest + "p", MIN_COST)
    assert is_right(longest + "p", hash_password(longest, MIN_COST).encode())


@pytest.mark.parametrize("hashed", [b"", b"no hash", b"$2b$04$short"])
def test_no_password_is_right_without_a_hash(hashed: bytes) -> None:
    """AUT-06: unknown users and users without password."""
    assert not is_right("", hashed, MIN_COST)


@pytest.mark.parametrize("kind", [AuthUserAddRequest, AuthUserChangePasswordRequest])
def test_the_log_gets_the_hash_only(kind: Any) -> None:
    """AUT-06: also if the client sent a hash of its own."""
    request = kind(name="ann", password="secret", hashedPassword="planted")
    entry = without_password(request, MIN_COST)
    assert b"secret" not in entry.SerializeToString()
    assert is_right("secret", entry.hashedPassword.encode())
    assert (entry.name, request.password) == ("ann", "secret")


def test_a_user_without_password_gets_no_hash() -> None:
    """AUT-06."""
    options = UserAddOptions(no_password=True)
    entry = without_password(AuthUserAddRequest(name="cn", password="x", options=options))
    assert entry == AuthUserAddRequest(name="cn", options=options)


@pytest.mark.parametrize(
    ("flag", "cost"), [(3, DEFAULT_COST), (4, 4), (31, 31), (32, DEFAULT_COST)]
)
def test_an_unknown_cost_becomes_the_default(flag: int, cost: int) -> None:
    assert usable_cost(flag) == cost
