"""Reads a member's peer URLs and peer certificates from its command line, for the proxies."""

import ssl
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path


class PeerFlags:
    """The flags of one member. Files are read on each use, which raises OSError if they are bad.

    Attributes:
        urls: the peer URLs that it advertises.
        secure: whether its peer port speaks TLS.
    """

    def __init__(self, command: Sequence[str]) -> None:
        flags = {}
        for word, following in pairwise([*command, ""]):
            if word.startswith("-"):
                name, equals, value = word.lstrip("-").partition("=")
                flags[name] = value if equals else following
        self.urls = frozenset(flags.get("initial-advertise-peer-urls", "").split(",")) - {""}
        self.secure = flags.get("listen-peer-urls", "").startswith("https:")
        auto_tls_dir = Path(flags.get("data-dir", ""), "fixtures", "peer")  # --peer-auto-tls
        self._cert = flags.get("peer-cert-file") or auto_tls_dir / "cert.pem"
        self._key = flags.get("peer-key-file") or auto_tls_dir / "key.pem"
        self._client_cert = flags.get("peer-client-cert-file") or self._cert
        self._client_key = flags.get("peer-client-key-file") or self._key
        self._authorities = flags.get("peer-trusted-ca-file")

    def server_context(self) -> ssl.SSLContext:
        """Return a context that answers dialers with this member's certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self._cert, self._key)
        if self._authorities:
            context.load_verify_locations(self._authorities)
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            context.verify_mode = ssl.CERT_OPTIONAL  # the member enforces it; see `client_context`
        return context

    def presents(self, certificate: bytes) -> bool:
        """Return whether this member dials with a certificate, given in DER."""
        try:
            chain = Path(self._client_cert).read_text(errors="replace")
        except OSError:
            return False
        return "".join(ssl.DER_cert_to_PEM_cert(certificate).split()) in "".join(chain.split())


def client_context(dialer: PeerFlags | None) -> ssl.SSLContext:
    """Return a context that dials with a member's certificate, or without any.

    A proxy presents only the certificate that was presented to it, so it grants nobody access. It
    does not verify the server: the dialer has verified the same certificate at the proxy.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if dialer is not None:
        context.load_cert_chain(dialer._client_cert, dialer._client_key)
    return context
