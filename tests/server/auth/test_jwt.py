"""Signed tokens, and the flag that asks for them."""

from __future__ import annotations

import base64
import functools
import json
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
)

from kvstore.api.errors import EtcdError
from kvstore.cli.go_syntax import parse_duration_ns
from kvstore.server.auth import jwt_tokens
from kvstore.server.auth.jwt_tokens import METHODS, JwtTokens
from kvstore.server.auth.options import AuthTokenError, open_tokens
from kvstore.server.auth.tokens import Identity, SimpleTokens, Tokens

SECRET = b"s" * 64
ANN = Identity("ann", 5)
NOW = 1_800_000_000.0


def pem(key: Any) -> tuple[bytes, bytes]:
    """Return (private key, public key) as files have them."""
    return (
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
        key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo),
    )


RSA = pem(rsa.generate_private_key(65537, 2048))
KEYS = {
    "RS": RSA,
    "PS": RSA,
    "HS": (SECRET, b""),
    "Ed": pem(ed25519.Ed25519PrivateKey.generate()),
    "ES256": pem(ec.generate_private_key(ec.SECP256R1())),
    "ES384": pem(ec.generate_private_key(ec.SECP384R1())),
    "ES512": pem(ec.generate_private_key(ec.SECP521R1())),
}


def keys_for(method: str) -> tuple[bytes, bytes]:
    return KEYS.get(method) or KEYS[method[:2]]


def secret_tokens() -> JwtTokens:
    return JwtTokens("HS256", private=SECRET, public=b"", ttl_s=300)


def refuses(tokens: Tokens, token: str, now: float = NOW) -> bool:
    with pytest.raises(EtcdError, match=r"^etcdserver: invalid auth token$"):
        tokens.identify(token, 9, now)
    return True


@pytest.mark.parametrize("method", METHODS)
def test_a_token_names_user_and_revision_until_it_expires(method: str) -> None:
    """AUT-15, AUT-16: the revision is that of the login, not the current one."""
    private, public = keys_for(method)
    tokens = JwtTokens(method, private=private, public=public, ttl_s=300)
    token = tokens.issue(ANN, "", 0, NOW)
    claims = jwt.decode(token, options={"verify_signature": False})
    assert claims == {"username": "ann", "revision": 5, "exp": NOW + 300}
    assert tokens.identify(token, 9, NOW + 299) == ANN
    assert refuses(tokens, token, NOW + 300)


@pytest.mark.parametrize("method", [m for m in METHODS if not m.startswith("HS")])
def test_a_public_key_checks_tokens_but_issues_none(method: str) -> None:
    """AUT-15."""
    private, public = keys_for(method)
    token = JwtTokens(method, private=private, public=b"").issue(ANN, "", 0, NOW)
    tokens = JwtTokens(method, private=b"", public=public)
    assert tokens.identify(token, 9, NOW) == ANN
    with pytest.raises(EtcdError, match=r"^auth: token signing attempted with verify-only key$"):
        tokens.issue(ANN, "", 0, NOW)


def signed(claims: object, key: bytes = SECRET, method: str = "HS256") -> str:
    return jwt.PyJWS().encode(json.dumps(claims).encode(), key, method)


VALID = {"username": "ann", "revision": 5}


def test_other_claims_do_not_matter() -> None:
    """AUT-15: PyJWT alone would refuse them."""
    claims = VALID | {"aud": "x", "iat": NOW + 1e6, "sub": 7, "jti": 1, "iss": []}
    assert secret_tokens().identify(signed(claims), 9, NOW) == ANN


@pytest.mark.parametrize(
    "claims",
    [
        {"revision": 5},
        {"username": "ann"},
        {"username": 5, "revision": 5},
        {"username": "ann", "revision": "5"},
        {"username": "ann", "revision": True},
        VALID | {"exp": NOW},
        VALID | {"exp": "never"},
        VALID | {"exp": float("nan")},
        VALID | {"exp": float("inf")},
        VALID | {"exp": 10**400},
        VALID | {"nbf": NOW + 1},
        ["ann"],
        "ann",
    ],
)
def test_a_token_with_wrong_claims_is_refused(claims: object) -> None:
    """AUT-15."""
    assert refuses(secret_tokens(), signed(claims))


def test_a_token_that_others_signed_is_refused() -> None:
    """AUT-15: nor is another method accepted, or none."""
    tokens = secret_tokens()
    unsigned = jwt.encode(VALID, "", "none")
    deep = base64.urlsafe_b64encode(b"[" * 100_000).decode().rstrip("=")
    assert refuses(tokens, signed(VALID, b"t" * 64))
    assert refuses(tokens, signed(VALID, method="HS512"))
    assert all(refuses(tokens, token) for token in (unsigned, "", "x.1", "a.b.c", f"{deep}.a.b"))


def test_the_memory_for_valid_tokens_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(jwt_tokens, "MAX_VERIFIED", 3)
    tokens = secret_tokens()
    kept = []
    for revision in range(5):
        token = tokens.issue(Identity("ann", revision), "", 0, NOW)
        assert tokens.identify(token, 9, NOW).revision == revision
        kept.append(len(tokens))
    assert kept == [1, 2, 3, 1, 2]


@functools.cache
def other_key() -> bytes:
    return pem(rsa.generate_private_key(65537, 2048))[1]


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A working directory with keys."""
    files = {"rsa": RSA[0], "rsa.pub": RSA[1], "other.pub": other_key(), "ec": KEYS["ES256"][0]}
    for name, content in (files | {"secret": SECRET}).items():
        (tmp_path / name).write_bytes(content)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def opened(flag: str) -> Tokens:
    return open_tokens(
        flag,
        simple_ttl_s=7,
        read_file=lambda path: Path(path).read_bytes(),
        parse_duration_ns=parse_duration_ns,
    )


def test_the_flag_gives_simple_tokens_their_ttl() -> None:
    """AUT-14."""
    tokens = opened("simple")
    assert isinstance(tokens, SimpleTokens)
    token = tokens.issue(ANN, "a", 1, 0.0)
    assert refuses(tokens, token, 7.0)


def test_the_flag_gives_signed_tokens_method_keys_and_ttl(folder: Path) -> None:
    """AUT-15."""
    tokens = opened("jwt,sign-method=RS256,priv-key=rsa,pub-key=rsa.pub,ttl=1m")
    token = tokens.issue(ANN, "", 0, NOW)
    assert jwt.get_unverified_header(token)["alg"] == "RS256"
    assert jwt.decode(token, options={"verify_signature": False})["exp"] == NOW + 60
    assert refuses(opened("jwt,sign-method=HS256,priv-key=secret"), token)


INVALID = "auth: invalid auth options: "


@pytest.mark.parametrize(
    ("flag", "text"),
    [
        ("basic", INVALID + "'basic' is neither simple nor jwt"),
        ("simple,x", INVALID + "'x' is not name=value"),
        ("jwt,ttl=1=2", INVALID + "'ttl=1=2' is not name=value"),
        ("jwt,ttl=1s,ttl=1s", INVALID + "ttl is given twice"),
        ("jwt,ttl=5", INVALID + "ttl '5': parse error"),
        ("jwt,ttl=0s", INVALID + "ttl '0s' is not positive"),
        ("jwt", "auth: invalid auth signature method"),
        ("jwt,sign-method=none", "auth: invalid auth signature method"),
        ("jwt,sign-method=RS256", "auth: missing key data"),
        ("jwt,sign-method=HS256,pub-key=rsa.pub", "auth: missing key data"),
        ("jwt,sign-method=RS256,priv-key=gone", INVALID + "gone: No such file or directory"),
        (
            "jwt,sign-method=RS256,priv-key=rsa,pub-key=other.pub",
            "auth: public and private keys don't match",
        ),
        (
            "jwt,sign-method=RS256,priv-key=secret",
            INVALID + "priv-key is not an unencrypted private key in PEM format",
        ),
        (
            "jwt,sign-method=RS256,pub-key=rsa",
            INVALID + "pub-key is not a public key or certificate in PEM format",
        ),
        (
            "jwt,sign-method=RS256,priv-key=ec",
            INVALID + "priv-key has the wrong type of key for sign-method RS256",
        ),
    ],
)
def test_an_unusable_flag_says_why(folder: Path, flag: str, text: str) -> None:
    with pytest.raises(AuthTokenError) as caught:
        opened(flag)
    assert str(caught.value) == text


def test_a_key_of_the_wrong_size_is_found_at_the_start(folder: Path) -> None:
    with pytest.raises(AuthTokenError, match="the key does not fit sign-method ES512"):
        opened("jwt,sign-method=ES512,priv-key=ec")
