"""Verify a certificate chain by etcd's rules, which are those of Go's ``crypto/x509``.

Only chains that OpenSSL would misjudge come here: see `tls.trust`. Where this module differs from
Go, it is stricter: it refuses short RSA keys, policy constraints, and name constraints of a form
that it cannot check.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import pairwise
from typing import Final
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import load_der_public_key

from kvstore.tls import der, reasons
from kvstore.tls.der import Certificate
from kvstore.tls.verify import Refused

MAX_CANDIDATES: Final = 32
"""Most issuers tried for one chain. Certificates with equal names can form very many paths."""
MIN_RSA_BITS: Final = 2048

Anchors = Mapping[bytes, Sequence[Certificate]]
"""The trusted certificates, by subject."""

_MAY_BE_CRITICAL: Final = {
    der.KEY_USAGE,
    der.ALT_NAMES,
    der.BASIC_CONSTRAINTS,
    der.NAME_CONSTRAINTS,
    der.CRL_POINTS,
    der.POLICIES,
    der.INHIBIT_ANY_POLICY,  # policies have no effect without policy constraints
    der.EXTENDED_KEY_USAGE,
}
_SHA2: Final = (hashes.SHA256(), hashes.SHA384(), hashes.SHA512())
# Each family numbers its three hashes consecutively.
_PKCS1: Final = {f"2a864886f70d0101{n:02x}": sha for n, sha in enumerate(_SHA2, 11)}
_ECDSA: Final = {f"2a8648ce3d0403{n:02x}": sha for n, sha in enumerate(_SHA2, 2)}
_DIGESTS: Final = {f"6086480165030402{n:02x}": sha for n, sha in enumerate(_SHA2, 1)}
_PSS, _ED25519 = "2a864886f70d01010a", "2b6570"
_CURVES: Final = (ec.SECP224R1, ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_PERMITTED, _EXCLUDED = 0xA0, 0xA1
_DOMAIN: Final = re.compile(rb"([\w*-]+\.)*(?!\d+\Z)[\w-]+")


def verify_chain(
    shown: Sequence[Certificate], anchors: Anchors, usage: str, now: datetime
) -> list[Certificate]:
    """Return a valid chain from the first certificate of `shown` to an anchor.

    Args:
        usage: `der.CLIENT_AUTH` or `der.SERVER_AUTH`.

    Raises:
        Refused: there is none.
        ValueError: a certificate is malformed.
    """
    problem = reasons.UNKNOWN_AUTHORITY
    for chain in _paths(shown, anchors):
        try:
            # From the anchor down, so that only trusted keys are used.
            if all(_has_signed(*link) for link in pairwise(reversed(chain))):
                for depth, certificate in enumerate(chain):
                    _check(certificate, usage, now)
                    if depth:
                        _check_issuer(certificate, chain[:depth], anchor=certificate is chain[-1])
                return chain
        except Refused as error:
            problem = str(error)
    raise Refused(problem)


def _paths(shown: Sequence[Certificate], anchors: Anchors) -> Iterator[list[Certificate]]:
    """Yield the chains that reach an anchor by their names, shortest first."""
    paths = [[shown[0]]]
    for path in paths:
        last = path[-1]
        if any(anchor.der == last.der for anchor in anchors.get(last.subject, ())):
            yield path
            continue
        for issuer in issuers_of(last, shown, anchors):
            if len(paths) <= MAX_CANDIDATES and all(issuer.der != each.der for each in path):
                paths.append([*path, issuer])


def issuers_of(
    certificate: Certificate, shown: Sequence[Certificate], anchors: Anchors
) -> list[Certificate]:
    """Return the distinct certificates that have the name of its issuer."""
    known = (*anchors.get(certificate.issuer, ()), *shown[1:])
    return list({each.der: each for each in known if each.subject == certificate.issuer}.values())


def _key(certificate: Certificate) -> PublicKeyTypes:
    try:
        key = load_der_public_key(certificate.public_key)
    except UnsupportedAlgorithm:
        raise Refused(reasons.UNSUPPORTED_KEY) from None
    if isinstance(key, rsa.RSAPublicKey):
        if key.key_size < MIN_RSA_BITS:
            raise Refused(reasons.SHORT_KEY)
    elif not isinstance(key, ed25519.Ed25519PublicKey) and not (
        isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, _CURVES)
    ):
        raise Refused(reasons.UNSUPPORTED_KEY)
    return key


def _has_signed(issuer: Certificate, certificate: Certificate) -> bool:
    (_, oid), *parameters = der.elements(certificate.algorithm)
    algorithm = oid.hex()
    if algorithm == _PSS:  # the hash is its first parameter
        [(_, fields)] = parameters
        (_, digest), *_ = der.elements(fields)
        (_, oid), *_ = der.elements(der.content(digest))
        algorithm = oid.hex()
    if algorithm not in (*_PKCS1, *_ECDSA, *_DIGESTS, _ED25519):
        raise Refused(reasons.WEAK_SIGNATURE)
    key, signature, signed = _key(issuer), certificate.signature, certificate.signed
    try:
        if isinstance(key, rsa.RSAPublicKey) and algorithm in _PKCS1:
            key.verify(signature, signed, padding.PKCS1v15(), _PKCS1[algorithm])
        elif isinstance(key, rsa.RSAPublicKey) and algorithm in _DIGESTS:
            sha = _DIGESTS[algorithm]
            key.verify(signature, signed, padding.PSS(padding.MGF1(sha), sha.digest_size), sha)
        elif isinstance(key, ec.EllipticCurvePublicKey) and algorithm in _ECDSA:
            key.verify(signature, signed, ec.ECDSA(_ECDSA[algorithm]))
        elif isinstance(key, ed25519.Ed25519PublicKey) and algorithm == _ED25519:
            key.verify(signature, signed)
        else:
            return False
    except InvalidSignature:
        return False
    return True


def _check(certificate: Certificate, usage: str, now: datetime) -> None:
    """Check what every certificate of a chain must satisfy."""
    start, end = certificate.validity
    if not start <= now <= end:
        raise Refused(reasons.EXPIRED)
    if certificate.critical - _MAY_BE_CRITICAL:
        raise Refused(reasons.CRITICAL_EXTENSION)
    if der.POLICY_CONSTRAINTS in certificate.extensions:
        raise Refused(reasons.UNCHECKED_CONSTRAINT)
    restricted = der.EXTENDED_KEY_USAGE in certificate.extensions
    if restricted and not certificate.extended_usages & {usage, der.ANY_USAGE}:
        raise Refused(reasons.WRONG_USAGE)
    _key(certificate)


def _check_issuer(issuer: Certificate, below: Sequence[Certificate], *, anchor: bool) -> None:
    """Check that a CA may issue the certificates below it."""
    is_ca = issuer.is_ca if issuer.version == 3 else anchor and not issuer.extensions
    if not (is_ca and issuer.allows(der.CERT_SIGN)):
        raise Refused(reasons.NOT_A_CA)
    if issuer.path_length is not None and len(below) - 1 > issuer.path_length:
        raise Refused(reasons.PATH_TOO_LONG)
    for kind, subtrees in issuer.extension(der.NAME_CONSTRAINTS):
        bases = [base for _, subtree in der.elements(subtrees) for base in der.elements(subtree)]
        forms = {form for form, _ in bases}
        if kind not in (_PERMITTED, _EXCLUDED) or forms - {der.DNS, der.IP, der.EMAIL, der.URI}:
            raise Refused(reasons.UNCHECKED_CONSTRAINT)
        excluded = kind == _EXCLUDED
        for form, name in (name for each in below for name in each.extension(der.ALT_NAMES)):
            matches = [_within(form, name, base, excluded) for of, base in bases if of == form]
            if matches and any(matches) == excluded:
                raise Refused(reasons.NAME_NOT_PERMITTED)


def _within(form: int, name: bytes, base: bytes, excluded: bool) -> bool:
    """Return whether a name constraint covers a name. Raises Refused if the name is malformed."""
    if form == der.IP:
        name = name.removeprefix(bytes(10) + b"\xff\xff") if excluded else name  # IPv4 in IPv6
        network, mask = int.from_bytes(base[: len(name)]), int.from_bytes(base[len(name) :])
        return len(base) == 2 * len(name) and int.from_bytes(name) & mask == network & mask
    if form == der.EMAIL:
        if b"@" in base:
            return name.lower() == base.lower() if excluded else name == base
        name = name.partition(b"@")[2]
    elif form == der.URI:
        name = urlsplit(name).hostname or b""
    if not _DOMAIN.fullmatch(name):
        raise Refused(reasons.NAME_NOT_PERMITTED)
    name, base = name.lower(), base.lower()
    if excluded and name == b"*." + base.partition(b".")[2]:  # the wildcard includes the base
        return True
    return not base or name == base or name.endswith(b"." + base.removeprefix(b"."))
