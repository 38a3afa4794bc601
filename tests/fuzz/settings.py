"""Fuzz targets for users, tokens, certificates, flags and the config file."""

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from ipaddress import ip_address
from typing import Final

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from google.protobuf.message import DecodeError

from kvstore.api.errors import EtcdError
from kvstore.pb.auth_pb2 import Permission
from kvstore.server.auth.jwt_tokens import JwtTokens
from kvstore.server.auth.records import (
    Role,
    User,
    decode_role,
    decode_user,
    encode_role,
    encode_user,
)
from kvstore.server.auth.tokens import Identity, SimpleTokens, is_from_unapplied_entry
from kvstore.server.config.config import ConfigError
from kvstore.server.flags.config_file import read_config_file
from kvstore.server.flags.table import FLAGS
from kvstore.server.flags.values import parse_value
from kvstore.tls.verify import Refused, identify, is_valid_for, names_to_look_up, read_revoked
from tests.fuzz.attempt import Target
from tests.fuzz.inputs import file_of

_SECRET: Final = b"a secret of thirty-two bytes ..."
_METHOD: Final = "HS256"
_KEY: Final = Ed25519PrivateKey.from_private_bytes(bytes(32))
_NOW: Final = datetime(2026, 1, 1, tzinfo=UTC)
_NAME: Final = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "root")])


def _records(data: bytes) -> None:
    """Check that a decoded user or role survives a round trip."""
    with suppress(ValueError, DecodeError):
        user = decode_user(data)
        assert decode_user(encode_user(user)) == user
    with suppress(ValueError, DecodeError):
        role = decode_role(data)
        assert decode_role(encode_role(role)) == role


def _record_seeds() -> list[bytes]:
    permission = Permission(permType=Permission.READWRITE, key=b"a", range_end=b"b")
    return [
        encode_user(User("root", b"$2a$10$hash", ("reader", "writer"))),
        encode_role(Role("reader", (permission, permission))),
    ]


def _tokens(data: bytes) -> None:
    """Look up the user of an arbitrary token."""
    token = data.decode("latin-1")
    is_from_unapplied_entry(token, 5)
    for tokens in (SimpleTokens(), JwtTokens(_METHOD, private=_SECRET, public=b"")):
        with suppress(EtcdError):
            tokens.identify(token, 1, 0.0)


def _token_seeds() -> list[bytes]:
    issued = JwtTokens(_METHOD, private=_SECRET, public=b"").issue(Identity("root", 3), "", 0, 0.0)
    return [b"Bearer " + issued.encode(), b"abcdefghijklmnop.7"]


def _jwt_claims(data: bytes) -> None:
    """Read a correctly signed token with an arbitrary payload."""
    token = jwt.PyJWS().encode(data, jwt.Key.load(_SECRET, _METHOD))
    JwtTokens(_METHOD, private=_SECRET, public=b"").identify(token, 1, 0.0)


def _certificate(data: bytes) -> None:
    """Read a client's certificate, and compare its names with an address."""
    identity = identify(data)
    is_valid_for(identity, "a.example")
    names_to_look_up(identity, "10.0.0.1")


@cache
def _certificate_der() -> bytes:
    names = [x509.DNSName("*.example"), x509.IPAddress(ip_address("10.0.0.1"))]
    builder = (
        x509.CertificateBuilder(_NAME, _NAME, _KEY.public_key(), 77, _NOW, _NOW)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    )
    return builder.sign(_KEY, None).public_bytes(Encoding.DER)


def _revocation_lists() -> list[bytes]:
    revoked = x509.RevokedCertificateBuilder(77, _NOW).build()
    builder = x509.CertificateRevocationListBuilder(
        _NAME, _NOW, _NOW, revoked_certificates=[revoked]
    )
    signed = builder.sign(_KEY, None)
    return [signed.public_bytes(Encoding.DER), signed.public_bytes(Encoding.PEM)]


def _flags(data: bytes) -> None:
    """Parse a text as the value of a flag of each kind."""
    text = data.decode("utf-8", "surrogateescape")  # as Python decodes arguments
    for flag in {flag.kind: flag for flag in FLAGS}.values():
        with suppress(ValueError):
            parse_value(flag, text)


def _flag_seeds() -> list[bytes]:
    texts = ("true", "-0x1_0", "1h2.5s", "http://a:1,unix://b", "Name=true,B=false", "[::1]:2379")
    return [text.encode() for text in texts]


def _config_file(data: bytes) -> None:
    with file_of(data) as path:
        read_config_file(path)


def _config_seeds() -> list[bytes]:
    return [
        b"name: a\nlisten-client-urls: http://a:1,http://b:2\nauto-compaction-retention: '1'\n",
        b'{"client-transport-security": {"cert-file": "a", "client-cert-auth": true}}',
        b"cors: [a, b]\nheartbeat-interval: 100\nfeature-gates: StopGRPCServiceOnDefrag=true\n",
    ]


def _fixed_seeds(*seeds: bytes) -> Callable[[], list[bytes]]:
    return lambda: list(seeds)


TARGETS: Final = (
    Target("auth-records", _records, _record_seeds),
    Target("tokens", _tokens, _token_seeds),
    Target(
        "jwt-claims",
        _jwt_claims,
        _fixed_seeds(b'{"username":"root","revision":3,"exp":9e9,"nbf":0}', b'{"username":"a"}'),
        (EtcdError,),
    ),
    Target("certificate", _certificate, lambda: [_certificate_der()], (Refused,)),
    Target("revocation-list", read_revoked, _revocation_lists, (ValueError,)),
    Target("flags", _flags, _flag_seeds),
    Target("config-file", _config_file, _config_seeds, (ConfigError,)),
)
