"""TLS on both sides of the proxy.

Clients see the member's own certificate. The proxy lacks their keys, so it gets a certificate with
the caller's common name from the cluster's authority, and the member sees the same user.
"""

import ssl
import tempfile
from pathlib import Path
from typing import Any

from kvstore.cluster.credentials.security import Certificates
from kvstore.cluster.proxies.links.peer_flags import client_context
from kvstore.system.clock import utc_now
from kvstore.tls.certificates import CLIENT_USAGE


class Contexts:
    def __init__(self, certificates: Certificates, *, optional: bool = False) -> None:
        """With `optional`, the handshake also succeeds for a client without a certificate."""
        self._verify_mode = ssl.CERT_OPTIONAL if optional else ssl.CERT_REQUIRED
        self._certificates = certificates
        self._accepting: dict[str, ssl.SSLContext] = {}
        self._dialing: dict[tuple[str | None, str | None], ssl.SSLContext] = {}

    def for_accepting(self, member: str) -> ssl.SSLContext:
        """Return the server context with which the proxy poses as a member."""
        if member not in self._accepting:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(*self._certificates.member_files(member))
            context.set_alpn_protocols(["h2", "http/1.1"])
            if self._certificates.client.cert:
                context.load_verify_locations(self._certificates.client.cacert)
                context.verify_mode = self._verify_mode
            self._accepting[member] = context
        return self._accepting[member]

    def for_dialing(self, session: Any) -> ssl.SSLContext:
        """Return the client context with which the proxy poses as the client of `session`."""
        return self._dial_as(_common_name(session.getpeercert()), session.selected_alpn_protocol())

    def for_dialing_unnamed(self, *, http2: bool) -> ssl.SSLContext:
        """Return a context whose certificate a member accepts, but which names no user."""
        return self._dial_as("", "h2" if http2 else None)

    def _dial_as(self, name: str | None, protocol: str | None) -> ssl.SSLContext:
        if (name, protocol) not in self._dialing:
            context = client_context(None)
            if protocol is not None:
                context.set_alpn_protocols([protocol])
            if name is not None:
                pair = self._certificates.authority.issue(name, (), CLIENT_USAGE, utc_now(), 1)
                with tempfile.TemporaryDirectory() as directory:  # ssl loads only files
                    path = Path(directory, "client.pem")
                    path.write_bytes(pair.certificate + pair.key)
                    context.load_cert_chain(path)
            self._dialing[name, protocol] = context
        return self._dialing[name, protocol]


def _common_name(certificate: Any) -> str | None:
    """Return None without a certificate, and "" for one without a name."""
    if not certificate:
        return None
    subject = dict(pair for part in certificate["subject"] for pair in part)
    return str(subject.get("commonName", ""))
