"""Verify the other end's certificates twice: by etcd's rules (`tls.chain`) and by OpenSSL.

Both must accept a chain. `Trust.check` runs after every handshake, including a resumed one, in
which OpenSSL verifies nothing.

OpenSSL enforces fields that etcd ignores, such as a leaf's key usage, and tries only one issuer.
Python has no verify callback, but its message callback sees the certificates just before OpenSSL
verifies them. If a nonstandard chain is valid, this one handshake continues in a context that
explicitly trusts it. If any chain is invalid, it continues in one that trusts nothing, so that the
other end gets an alert.

OpenSSL's verification is never turned off, and it still demands proof of the private key. The
callback is a private attribute of `ssl`: on a Python without it, nonstandard chains are refused.
"""

from __future__ import annotations

import base64
import contextlib
import ssl
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from kvstore.system.files import readable_once
from kvstore.tls import der, reasons
from kvstore.tls.chain import Anchors, issuers_of, left_to_openssl, verify_chain
from kvstore.tls.der import Certificate
from kvstore.tls.settings import TlsSettings
from kvstore.tls.verify import Refused, check_host, check_names, check_revoked, identify

if TYPE_CHECKING:
    from kvstore.tls.contexts import Context

MAX_CHAIN_BYTES: Final = 32 * 1024
MAX_CHAIN_LENGTH: Final = 16
"""Largest chain that is parsed before OpenSSL has accepted it, since anyone can send one."""

_HANDSHAKE = 22
_CERTIFICATE = 11
_FINISHED = 20
_NO_COMPRESSED_CERTIFICATES: Final = 1 << 34
"""``SSL_OP_NO_RX_CERTIFICATE_COMPRESSION`` of OpenSSL 3.2."""

# Tags in an authority key identifier.
_KEY_ID = 0x80
_ISSUER = 0xA1
_SERIAL = 0x82
_DIRECTORY_NAME = 0xA4

_OWN_ALERT: Final = (reasons.EXPIRED, reasons.WRONG_USAGE)
"""Refusals for which OpenSSL sends a better alert than "unknown CA" if it sees the chain."""
_CALLBACK: Final[Any] = getattr(ssl.SSLContext.__base__, "_msg_callback", None)
"""The C-level descriptor of the message callback. `ssl.SSLContext` adds slow enum conversions."""


class Trust:
    """Inspects the certificates that the handshakes of one context receive."""

    def __init__(
        self,
        usual: Context,
        trusted: bytes,
        blank: Callable[[], Context],
        settings: TlsSettings,
        revoked: Callable[[], frozenset[int]],
    ) -> None:
        """Prepare to verify.

        Args:
            usual: the context that verifies standard chains.
            trusted: the certificates that it trusts, PEM.
            blank: makes a context with the same settings that trusts nothing.
            settings: has the names that are allowed.
            revoked: returns the serial numbers that a dialed peer must not show.
        """
        self._usual = usual
        usual.trust = self
        self._make_blank = blank
        self._settings = settings
        self._revoked = revoked
        self._trusting = lru_cache(maxsize=256)(self._make_trusting)
        self._anchors: dict[bytes, list[Certificate]] = {}
        for anchor in {each.der: each for each in der.read_pem(trusted)}.values():
            self._anchors.setdefault(anchor.subject, []).append(anchor)

    def context(self, own: bytes) -> ssl.SSLContext:
        """Return the context in which handshakes begin. `own` is this end's certificate, PEM."""
        context = self._usual
        if _CALLBACK and self._must_omit_root(der.read_pem(own)):
            context = self._blank()
        # As in Go, any trusted certificate is an anchor, not only self-signed ones.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        # A common name is not a host name, so a CA's DNS constraints do not apply to it.
        context.hostname_checks_common_name = False
        if ssl.OPENSSL_VERSION_INFO >= (3, 2):
            context.options |= _NO_COMPRESSED_CERTIFICATES
        if _CALLBACK:
            _CALLBACK.__set__(context, self._on_message)
        return context

    def check(self, chain: Sequence[bytes], host: str | None) -> list[Certificate]:
        """Return the valid path from the other end's certificate to an anchor. Raises Refused.

        Args:
            chain: the certificates that it has sent.
            host: the name that was dialed; None if the other end is the client.
        """
        if not chain:
            raise Refused(reasons.UNKNOWN_AUTHORITY)
        try:
            presented = [der.parse(each) for each in chain]
        except ValueError as error:
            raise Refused(reasons.MALFORMED + str(error)) from None
        if host is None:
            return verify_chain(presented, self._anchors, der.CLIENT_AUTH, datetime.now(UTC))
        identity = identify(chain[0])
        settings = self._settings
        check_host(identity, host)
        path = verify_chain(presented, self._anchors, der.SERVER_AUTH, datetime.now(UTC))
        if settings.cert_file:  # without its own certificate, etcd ignores the allowed names
            check_names(
                identity, common_names=settings.allowed_cns, hostnames=settings.allowed_hostnames
            )
        check_revoked(chain, self._revoked())
        return path

    def _blank(self) -> Context:
        context = self._make_blank()
        context.trust = self
        return context

    def _must_omit_root(self, own: Sequence[Certificate]) -> bool:
        """Return whether OpenSSL would send a root that could make a peer refuse this end.

        OpenSSL builds a lone certificate's chain from the trusted CAs, even with an expired root.
        """
        with contextlib.suppress(ValueError):
            if len(own) == 1 and not _is_standard(own, self._anchors):
                issuers = issuers_of(own[0], own, self._anchors)
                return all(issuer.subject == issuer.issuer for issuer in issuers)
        return False

    def _on_message(
        self, session: Any, direction: str, version: int, record: int, kind: int, data: bytes
    ) -> None:
        if record != _HANDSHAKE or direction != "read" or kind not in (_CERTIFICATE, _FINISHED):
            return
        initial = session.context
        chosen = self._usual if kind == _CERTIFICATE else initial
        if kind == _CERTIFICATE and len(data) <= MAX_CHAIN_BYTES:
            try:
                chosen = self._choose(session, _certificates(data, version)) or chosen
            except OSError as error:
                session.problem = str(error)
            except ValueError as error:
                session.problem = reasons.MALFORMED + str(error)
        # Detach the callback from this session, or it would run for every record. A session drops
        # it when it is assigned a context that has none.
        _CALLBACK.__set__(initial, None)
        session.context = chosen
        _CALLBACK.__set__(initial, self._on_message)

    def _choose(self, session: Any, chain: Sequence[bytes]) -> ssl.SSLContext | None:
        """Return the context in which OpenSSL should verify a chain; None for the usual one."""
        if not 0 < len(chain) <= MAX_CHAIN_LENGTH:
            return None
        try:
            path = self.check(chain, session.dialed)
        except Refused as error:
            session.problem = str(error)
            return None if session.problem in _OWN_ALERT else self._trusting(b"", "")
        if _is_standard([der.parse(each) for each in chain], self._anchors):
            return None
        if problem := left_to_openssl(path):
            session.problem = problem
            return None
        usage = der.CLIENT_AUTH if session.server_side else der.SERVER_AUTH
        leaf, *issuers = path
        session.problem = reasons.NONSTANDARD  # in case OpenSSL refuses it even so
        # Prefer the issuer: above a trusted leaf, OpenSSL still checks the CAs that were sent.
        if issuers and _is_standard_leaf(leaf) and _points_to(leaf, issuers[0]):
            return self._trusting(issuers[0].der, usage)
        return self._trusting(leaf.der, usage)

    def _make_trusting(self, certificate: bytes, usage: str) -> ssl.SSLContext:
        """Return a context that trusts at most one certificate, as ``openssl x509 -addtrust``."""
        context = self._blank()
        if certificate:
            usages = der.encode(der.SEQUENCE, der.encode(der.OID, bytes.fromhex(usage)))
            body = base64.encodebytes(certificate + der.encode(der.SEQUENCE, usages))
            pem = b"-----BEGIN TRUSTED CERTIFICATE-----\n%s-----END TRUSTED CERTIFICATE-----\n"
            with readable_once(pem % body) as path:  # OpenSSL reads trust settings only from a path
                context.load_verify_locations(path)
        return context


def _certificates(message: bytes, version: int) -> list[bytes]:
    """Split a Certificate message (RFC 5246, 7.4.2; RFC 8446, 4.4.2)."""
    is_tls13 = version >= ssl.TLSVersion.TLSv1_3
    at = 8 + int.from_bytes(message[4:5]) if is_tls13 else 7
    chain: list[bytes] = []
    while at < len(message) and len(chain) <= MAX_CHAIN_LENGTH:
        start, at = at + 3, at + 3 + int.from_bytes(message[at : at + 3])
        chain.append(message[start:at])
        if is_tls13:  # skip its extensions
            at += 2 + int.from_bytes(message[at : at + 2])
    return chain


def _is_standard(presented: Sequence[Certificate], anchors: Anchors) -> bool:
    """Return whether a chain is conventional enough that OpenSSL accepts it if it is valid."""
    if not _is_standard_leaf(presented[0]):
        return False
    for certificate in presented:
        issuers = issuers_of(certificate, presented, anchors)
        if len(issuers) > 1:
            return False
        if not all(_has_standard_usage(each) and _points_to(certificate, each) for each in issuers):
            return False
    return True


def _is_standard_leaf(leaf: Certificate) -> bool:
    looks_self_signed = leaf.subject == leaf.issuer
    return (
        leaf.allows(der.DIGITAL_SIGNATURE) and _has_standard_usage(leaf) and not looks_self_signed
    )


def _has_standard_usage(certificate: Certificate) -> bool:
    return not (
        der.NETSCAPE_TYPE in certificate.extensions or der.ANY_USAGE in certificate.extended_usages
    )


def _points_to(certificate: Certificate, issuer: Certificate) -> bool:
    """Return whether the authority key identifier fits an issuer, which may have been renewed."""
    fields = dict(certificate.extension(der.AUTHORITY_KEY_ID))
    return (
        (_KEY_ID not in fields or issuer.key_id in (None, fields[_KEY_ID]))
        and (_SERIAL not in fields or int.from_bytes(fields[_SERIAL], signed=True) == issuer.serial)
        and (_ISSUER not in fields or fields[_ISSUER] == der.encode(_DIRECTORY_NAME, issuer.issuer))
    )
