"""JSON Web Tokens: signed by one member, valid at all that have the key (AUT-15, AUT-16).

No member stores them, so they survive restarts, and they cannot be revoked. But they carry the auth
revision of their login: after any change of users or roles, requests for keys fail until the client
has logged in again.

Checking a signature takes 100 µs, so valid tokens are remembered until they expire. Only the
signature, `exp` and `nbf` count, as in etcd: PyJWT would also refuse tokens for other claims.

Importing PyJWT takes 0.2 s. So only `options` imports this module, when the flag asks for it.
"""

import json
import math
from typing import ClassVar, Final, NoReturn

import cryptography.hazmat.backends.openssl  # noqa: F401 (or the first ECDSA token would import it)
import jwt
from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    PublicFormat,
    load_pem_private_key,
    load_pem_public_key,
)

from kvstore.api.errors import INVALID_AUTH_TOKEN, VERIFY_ONLY, EtcdError
from kvstore.server.auth.tokens import Identity
from kvstore.tls.pem import tidied

TTL_S: Final = 300.0
"""Default lifetime of a JWT: the option ``ttl`` of --auth-token."""
MAX_VERIFIED: Final = 10_000
"""Most verified tokens that are cached. A full cache is cleared."""

PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey
PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey

_RSA: Final = (rsa.RSAPrivateKey, rsa.RSAPublicKey)
_EC: Final = (ec.EllipticCurvePrivateKey, ec.EllipticCurvePublicKey)
_ED25519: Final = (ed25519.Ed25519PrivateKey, ed25519.Ed25519PublicKey)
_KEY_TYPES: Final[dict[str, tuple[type[PrivateKey], type[PublicKey]]]] = {
    **dict.fromkeys(("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"), _RSA),
    **dict.fromkeys(("ES256", "ES384", "ES512"), _EC),
    "EdDSA": _ED25519,
}
_SECRET_METHODS: Final = ("HS256", "HS384", "HS512")
METHODS: Final = (*_KEY_TYPES, *_SECRET_METHODS)
"""Values of the option sign-method."""


class JwtTokens:
    """The tokens of --auth-token=jwt; see `kvstore.server.auth.tokens.Tokens`."""

    __slots__ = ("_signing_key", "_ttl_s", "_verified", "_verifying_key")

    signed: ClassVar[bool] = True

    def __init__(self, method: str, *, private: bytes, public: bytes, ttl_s: float = TTL_S) -> None:
        """Load the keys: the content of the files priv-key and pub-key, empty if not given.

        With a public key only, tokens can be checked but not issued. HS methods take any bytes as
        their private key.

        Raises:
            ValueError: the method or a key is unusable; the text says why.
        """
        if method not in METHODS:
            raise ValueError("auth: invalid auth signature method")
        self._ttl_s = ttl_s
        signing: PrivateKey | bytes | None
        verifying: PublicKey | bytes
        if method in _SECRET_METHODS:
            if not private:
                raise ValueError("auth: missing key data")
            signing = verifying = private
        else:
            signing, verifying = _load_pair(method, private, public)
        try:
            self._verifying_key = jwt.Key.load(verifying, method)
            self._signing_key = None if signing is None else jwt.Key.load(signing, method)
            if key := self._signing_key:  # an RSA key may load, but be too short to sign
                key.Algorithm.sign(b"", key.prepared)
        except (jwt.InvalidKeyError, ValueError, UnsupportedAlgorithm) as error:
            raise ValueError(f"the key does not fit sign-method {method}: {error}") from error
        self._verified: dict[str, tuple[Identity, float]] = {}

    def issue(self, identity: Identity, letters: str, index: int, now: float) -> str:
        """Return a signed token. `letters` and `index` are for simple tokens only.

        Raises EtcdError: VERIFY_ONLY.
        """
        if self._signing_key is None:
            raise EtcdError(VERIFY_ONLY)
        claims = {
            "username": identity.user,
            "revision": identity.revision,
            "exp": int(now + self._ttl_s),
        }
        return jwt.encode(claims, self._signing_key)

    def identify(self, token: str, revision: int, now: float) -> Identity:
        """Return user and auth revision as the token states them; see `Tokens`."""
        cached = self._verified.get(token)
        if cached is None:
            cached = self._verify(token, now)
        identity, expires_at = cached
        if now >= expires_at:
            self._verified.pop(token, None)
            raise EtcdError(INVALID_AUTH_TOKEN)
        return identity

    def owner(self, token: str) -> str:
        cached = self._verified.get(token)
        return cached[0].user if cached else ""

    def forget_user(self, user: str) -> None:
        """Do nothing: the raised auth revision has already outdated the user's JWTs (AUT-16)."""

    def clear(self) -> None:
        """Do nothing; see `forget_user`."""

    def __len__(self) -> int:
        """Return the number of tokens remembered as valid."""
        return len(self._verified)

    def _verify(self, token: str, now: float) -> tuple[Identity, float]:
        try:
            content = jwt.PyJWS().decode(token, self._verifying_key)
            claims = json.loads(content, parse_constant=_refuse_constant)
            user = claims["username"]
            identity = Identity(user, int(_number(claims["revision"])))
            expires_at = _number(claims["exp"]) if "exp" in claims else math.inf
            not_before = _number(claims["nbf"]) if "nbf" in claims else 0.0
            if not isinstance(user, str) or not_before > now:
                raise EtcdError(INVALID_AUTH_TOKEN)
        except (
            jwt.PyJWTError,
            LookupError,
            TypeError,
            ValueError,
            ArithmeticError,
            RecursionError,
        ):
            raise EtcdError(INVALID_AUTH_TOKEN) from None
        if len(self._verified) >= MAX_VERIFIED:
            self._verified.clear()
        self._verified[token] = identity, expires_at
        return identity, expires_at


def _number(claim: object) -> float:
    """Return a claim that is a finite number. Raises ValueError, OverflowError."""
    if isinstance(claim, bool) or not isinstance(claim, int | float) or not math.isfinite(claim):
        raise ValueError("not a number")
    return claim


def _refuse_constant(name: str) -> NoReturn:
    """Refuse NaN and Infinity, which are not JSON."""
    raise ValueError(name)


def _load_pair(method: str, private: bytes, public: bytes) -> tuple[PrivateKey | None, PublicKey]:
    """Return the signing key, if there is one, and the verifying key. Raises ValueError."""
    if not private and not public:
        raise ValueError("auth: missing key data")
    verifying = _load_public(method, public) if public else None
    if not private:
        assert verifying is not None
        return None, verifying
    signing = _load_private(method, private)
    derived = signing.public_key()
    if verifying is not None and _encoded(verifying) != _encoded(derived):
        raise ValueError("auth: public and private keys don't match")
    return signing, derived


def _load_private(method: str, pem: bytes) -> PrivateKey:
    try:
        key = load_pem_private_key(tidied(pem), password=None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise ValueError("priv-key is not an unencrypted private key in PEM format") from error
    if not isinstance(key, _KEY_TYPES[method][0]):
        raise ValueError(f"priv-key has the wrong type of key for sign-method {method}")
    return key


def _load_public(method: str, pem: bytes) -> PublicKey:
    """Load a public key from a PEM key or certificate, as etcd does."""
    try:
        key = (
            x509.load_pem_x509_certificate(tidied(pem)).public_key()
            if b"BEGIN CERTIFICATE" in pem
            else load_pem_public_key(tidied(pem))
        )
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise ValueError("pub-key is not a public key or certificate in PEM format") from error
    if not isinstance(key, _KEY_TYPES[method][1]):
        raise ValueError(f"pub-key has the wrong type of key for sign-method {method}")
    return key


def _encoded(key: PublicKey) -> bytes:
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
