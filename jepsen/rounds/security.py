"""Sets a server test's cluster up as people deploy it: with mutual TLS, and with users."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from kvstore.cluster.credentials.security import ROOT
from kvstore.nemesis import tuning

_INSTEAD_OF_ROOT: Final = "app"
"""The clients' user if the run names root, whose requests would pass every permission check."""


def client_login(user: str) -> tuple[str, str] | None:
    """Return the clients' name and password, given ``NAME:PASSWORD`` or ""."""
    name, _, password = user.partition(":")
    return (_INSTEAD_OF_ROOT if name == ROOT else name, password) if user else None


def cluster_options(tls: bool, user: str) -> dict[str, Any]:
    """Return the arguments of `Cluster` for the options ``--tls`` and ``--user``."""
    options: dict[str, Any] = {"tls": "mutual", "peer_tls": True} if tls else {}
    if login := client_login(user):
        name, password = login
        options["users"] = {name: password, user.partition(":")[0]: password}
    return options


def token_flags(seed: int, given: Sequence[str], directory: Path) -> tuple[str, ...]:
    """Return the flag for JWT and write its key, if the seed is odd and the user has not chosen."""
    if seed % 2 == 0 or tuning.setting("auth-token", given) is not None:
        return ()
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    )
    path = directory / "jwt.key"
    path.write_bytes(key)
    return (f"--auth-token=jwt,sign-method=RS256,priv-key={path}",)


def describe(tls: bool, user: str, flags: Sequence[str]) -> str:
    """Return a line about the cluster's security, or "" if it has none."""
    parts = ["mutual TLS for clients and peers"] if tls else []
    if login := client_login(user):
        is_jwt = (tuning.setting("auth-token", flags) or "").startswith("jwt")
        parts.append(f"clients log in as {login[0]}, with {'JWT' if is_jwt else 'simple tokens'}")
    return "; ".join(parts)
