"""Builds the SSL contexts for handshakes, and reloads them when their files change.

Certificates are renewed while a server runs. Each handshake checks whether a file has changed,
which takes a few microseconds, and established connections are unaffected. A file that cannot be
read then is most likely half written: the last good state stays in use, and the next handshake
tries again. Only at start is that an error.
"""

from __future__ import annotations

import contextlib
import logging
import os
import ssl
import weakref
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from kvstore.tls import der
from kvstore.tls.failures import NotVerified
from kvstore.tls.pem import is_damaged, tidied_path
from kvstore.tls.reasons import FAILURES
from kvstore.tls.settings import CIPHERS, TlsSettings
from kvstore.tls.verify import (
    Refused,
    check_names,
    check_revoked,
    identify,
    names_to_look_up,
    read_revoked,
)

if TYPE_CHECKING:
    from kvstore.tls.trust import Trust

VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}


_Stamp = tuple[tuple[int, int, int], ...]

_ALL_RELOADING: Final[weakref.WeakSet[_Reloading[Any]]] = weakref.WeakSet()

log = logging.getLogger("kvstore.tls.contexts")


class Context(ssl.SSLContext):
    """An SSL context with the `Trust` that checks the other end's certificates, if any."""

    trust: Trust


class TlsError(OSError):
    """The settings cannot be used. The text names the flag and the file."""


class Verifying:
    """Mixin for `ssl.SSLObject` and `ssl.SSLSocket`: no handshake ends without `Trust.check`.

    That includes the server's name, because OpenSSL's rules exclude ``*.etcd`` and host names that
    end in a dot.

    Attributes:
        problem: the error to report instead of OpenSSL's, which may blame a harmless field.
    """

    problem = ""

    @property
    def dialed(self: Any) -> str | None:
        """The host that this end has dialed; None on the server's side."""
        return None if self.server_side else self.server_hostname or ""

    def do_handshake(self: Any, *args: Any) -> None:
        """Continue the handshake. Raises as `ssl` does."""
        try:
            super().do_handshake(*args)  # type: ignore[misc]
            if self.context.verify_mode != ssl.CERT_NONE:
                self.context.trust.check(peer_chain(self), self.dialed)
        except Refused as error:
            raise NotVerified(str(error)) from None
        except ssl.SSLCertVerificationError as error:
            if self.problem:
                raise NotVerified(self.problem, error.verify_code) from None
            raise


class Session(Verifying, ssl.SSLObject):
    """One end of a TLS connection.

    Attributes:
        asked_for: the server name that the client has sent (SNI); empty for an IP address.
    """

    asked_for: str = ""


class _Socket(Verifying, ssl.SSLSocket):
    """A blocking connection to another member."""


def peer_chain(session: ssl.SSLObject) -> list[bytes]:
    """Return the certificates (DER) that the other end has presented, the leaf first."""
    leaf = session.getpeercert(binary_form=True)
    if leaf is None:
        return []
    chain = session.get_unverified_chain()
    return [leaf, *chain[1:]]  # OpenSSL may forget the chain, but never the leaf


def with_own_certificate(
    settings: TlsSettings, directory: Path, hosts: Iterable[str]
) -> TlsSettings:
    """Make the certificate of ``--auto-tls`` or ``--peer-auto-tls``, or use the one made before.

    Args:
        hosts: names and IP addresses of the listening URLs.

    Returns:
        The settings with its files; unchanged if the user has given a certificate.

    Raises:
        TlsError: it cannot be written.
    """
    if not settings.auto or settings.cert_file:
        return settings
    from kvstore.tls.certificates import own_certificate  # `cryptography` is slow to import

    try:
        cert, key = own_certificate(directory, sorted(set(hosts)), settings.auto_years)
    except (OSError, ValueError) as error:
        raise TlsError(f"{settings.flag('auto_tls')}: {directory}: {error}") from None
    return replace(settings, cert_file=str(cert), key_file=str(key))


class ServerTls:
    """The TLS context and the certificate checks for incoming connections."""

    def __init__(self, settings: TlsSettings, alpn: Sequence[str] = ()) -> None:
        """Read all files. Raises TlsError if one is missing or cannot be used.

        `alpn` lists the supported protocols, the preferred one first.
        """
        der.load_decoders()
        self._settings = settings
        self._alpn = list(alpn)
        files = (settings.cert_file, settings.key_file, settings.trusted_ca_file)
        self._context = _Reloading(files, self._make)
        self._revoked = _revocations(settings)
        if not settings.peer or settings.max_version == "TLS1.2":
            _warn_of_key_usage(settings)

    def context(self) -> ssl.SSLContext:
        return self._context.get()

    def check(self, presented: Sequence[bytes], address: str | None) -> None:
        """Check a client's certificate after the handshake.

        A member's certificate must also be valid for the address it calls from. If that takes a
        look-up, it is left to the caller: see `verify.names_to_look_up`.

        Args:
            presented: the client's certificate chain, from `peer_chain`.
            address: the client's IP address; None to skip the comparison.

        Raises:
            Refused: it must not be served. The text is etcd's.
        """
        settings = self._settings
        revoked = self._revoked.get()
        checks_address = settings.peer and not settings.skip_client_san
        if not presented and settings.asks_clients:  # OpenSSL should have refused it
            raise Refused("tls: client didn't provide a certificate")
        if not presented:
            return
        identity = identify(presented[0])
        check_names(
            identity, common_names=settings.allowed_cns, hostnames=settings.allowed_hostnames
        )
        if checks_address and address is not None:
            names_to_look_up(identity, address)
        check_revoked(presented, revoked)

    def _make(self) -> ssl.SSLContext:
        settings = self._settings
        if not settings.asks_clients:
            return self._blank()
        return _trusting(self._blank, settings, settings.cert_file)

    def _blank(self) -> Context:
        settings = self._settings
        context = Context(ssl.PROTOCOL_TLS_SERVER)
        _set_versions_and_ciphers(context, settings)
        _load_pair(context, settings, "cert_file", "key_file")
        context.sslobject_class = Session
        context.sni_callback = _note_name
        # Clients of etcd do not resume sessions. Tickets cost time, and a session resumed from a
        # TLS 1.2 ticket lacks the client's chain. Python cannot turn off session IDs.
        context.num_tickets = 0
        context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
        if self._alpn:
            context.set_alpn_protocols(self._alpn)
        if settings.asks_clients:
            context.verify_mode = ssl.CERT_REQUIRED
        return context


def _revocations(settings: TlsSettings) -> _Reloading[frozenset[int]]:
    def read() -> frozenset[int]:
        if not settings.crl_file:
            return frozenset()
        try:
            return read_revoked(Path(settings.crl_file).read_bytes())
        except (OSError, ValueError) as error:
            raise _unusable(settings, "crl_file", error) from None

    return _Reloading((settings.crl_file,), read)


class ClientTls:
    """The TLS context for connections to another member, or to this server's own port."""

    def __init__(self, settings: TlsSettings) -> None:
        """Read all files. Raises TlsError if one is missing or cannot be used."""
        self._settings = settings
        self._pair = ("cert_file", "key_file")
        if settings.client_cert_file:
            self._pair = ("client_cert_file", "client_key_file")
        files = [getattr(settings, field) for field in (*self._pair, "trusted_ca_file")]
        self._revoked = _revocations(settings)
        self._context = _Reloading(files, self._make)

    def context(self) -> ssl.SSLContext:
        """Return the context for the next handshake. It checks the names and the CRL."""
        return self._context.get()

    def _make(self) -> ssl.SSLContext:
        if self._settings.auto:
            return self._blank()
        cert_file = getattr(self._settings, self._pair[0])
        return _trusting(self._blank, self._settings, cert_file, self._revoked.get)

    def _blank(self) -> Context:
        settings = self._settings
        context = Context(ssl.PROTOCOL_TLS_CLIENT)
        _set_versions_and_ciphers(context, settings)
        context.sslobject_class = Session
        context.sslsocket_class = _Socket
        context.check_hostname = False  # `Verifying` checks the host name instead
        context.options |= ssl.OP_NO_RENEGOTIATION
        if getattr(settings, self._pair[0]):
            _load_pair(context, settings, *self._pair)
        if settings.auto:  # every member has a self-signed certificate
            context.verify_mode = ssl.CERT_NONE
        return context


def in_use(path: Path) -> set[bytes]:
    """Return the contents of a certificate file that this process's next handshakes would use.

    They differ from the file after a renewal that cannot be loaded, such as one without its key.
    """
    found = set()
    for reloading in list(_ALL_RELOADING):
        if path in reloading.certificates:
            reloading.get()
            found.add(reloading.certificates[path])
    return found


class _Reloading[Loaded]:
    """A value loaded from files, and reloaded when they change.

    Attributes:
        certificates: the contents of the files with certificates, as of the last successful load.
    """

    def __init__(self, files: Sequence[str], make: Callable[[], Loaded]) -> None:
        self._files = tuple(filter(None, files))
        self._make = make
        self._stamp = self._stat_files()
        self._found = make()
        self._damaged = self._damaged_files()
        self._warned_stamp: _Stamp | None = None
        self.certificates = self._read_certificates()
        _ALL_RELOADING.add(self)

    def get(self) -> Loaded:
        """Return the value, reloading it if a file has changed. If that fails, keep the old one."""
        stamp = self._stat_files()
        if stamp != self._stamp:
            try:
                damaged = self._damaged_files()
                if half_written := damaged - self._damaged:
                    raise TlsError(f"{min(half_written)} has an incomplete PEM block")
                self._found = self._make()
                self.certificates = self._read_certificates()
                self._damaged = damaged
                self._stamp = stamp
            except TlsError as error:
                if stamp != self._warned_stamp:
                    log.warning("keeping the TLS files read before: %s", error)
                    self._warned_stamp = stamp
        return self._found

    def _read_certificates(self) -> dict[Path, bytes]:
        contents = {Path(path): _read(path) for path in self._files}
        return {path: pem for path, pem in contents.items() if b"CERTIFICATE-----" in pem}

    def _damaged_files(self) -> set[str]:
        return {path for path in self._files if is_damaged(_read(path))}

    def _stat_files(self) -> _Stamp:
        return tuple(_stamp(path) for path in self._files)


def _note_name(session: ssl.SSLObject, name: str | None, _: ssl.SSLContext) -> None:
    assert isinstance(session, Session)
    session.asked_for = name or ""


def _stamp(path: str) -> tuple[int, int, int]:
    try:
        stat = os.stat(path)
    except OSError:
        return (0, 0, 0)
    return (stat.st_mtime_ns, stat.st_ino, stat.st_size)


def _set_versions_and_ciphers(context: ssl.SSLContext, settings: TlsSettings) -> None:
    context.minimum_version = VERSIONS[settings.min_version]
    if settings.max_version:
        context.maximum_version = VERSIONS[settings.max_version]
    if not settings.cipher_suites:
        return
    unknown = [name for name in settings.cipher_suites if name not in CIPHERS]
    if unknown:
        raise TlsError(f'--cipher-suites: unexpected TLS cipher suite "{unknown[0]}"')
    tls12_ciphers = [CIPHERS[name] for name in settings.cipher_suites if CIPHERS[name]]
    if not tls12_ciphers:  # only TLS 1.3 suites are listed
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return
    try:
        context.set_ciphers(":".join(tls12_ciphers))
    except ssl.SSLError:
        names = ",".join(settings.cipher_suites)
        raise TlsError(f"--cipher-suites: OpenSSL here supports none of {names}") from None


def _load_pair(context: ssl.SSLContext, settings: TlsSettings, cert: str, key: str) -> None:
    """Load a certificate with its key. Both files are tried one by one for a clear error."""
    for field in (cert, key):
        try:
            Path(getattr(settings, field)).read_bytes()
        except OSError as error:
            raise _unusable(settings, field, error) from None
    cert_file = getattr(settings, cert)
    key_file = getattr(settings, key)
    try:
        with tidied_path(cert_file) as chain, tidied_path(key_file) as private:
            # Pass an empty password, or OpenSSL would prompt for one on the terminal.
            context.load_cert_chain(chain, private, password="")
    except (OSError, ValueError) as error:
        other = "not a certificate and its key in PEM form, without a password"
        text = FAILURES.get(getattr(error, "reason", ""), other)
        raise TlsError(
            f"{settings.flag(cert)} {cert_file}, {settings.flag(key)} {key_file}: {text}"
        ) from None


def _none_revoked() -> frozenset[int]:
    return frozenset()


def _trusting(
    blank: Callable[[], Context],
    settings: TlsSettings,
    cert_file: str,
    revoked: Callable[[], frozenset[int]] = _none_revoked,
) -> ssl.SSLContext:
    """Return a context that trusts the configured CAs, or else the system's."""
    context = blank()
    if settings.trusted_ca_file:
        try:
            with tidied_path(settings.trusted_ca_file) as authorities:
                context.load_verify_locations(authorities)
        except (OSError, ValueError) as error:
            raise _unusable(settings, "trusted_ca_file", error) from None
    else:
        context.load_default_certs()
    trusted = _read(settings.trusted_ca_file) if settings.trusted_ca_file else _machine_roots()
    from kvstore.tls.trust import Trust  # `cryptography` is slow to import

    return Trust(context, trusted, blank, settings, revoked).context(_read(cert_file))


def _machine_roots() -> bytes:
    """Return the certificates in OpenSSL's default file and directories, PEM."""
    paths = ssl.get_default_verify_paths()
    folders = os.environ.get(paths.openssl_capath_env, paths.openssl_capath).split(os.pathsep)
    hashed = [str(file) for each in folders if each for file in Path(each).glob("????????.[0-9]*")]
    return b"\n".join(map(_read, (paths.cafile, *hashed)))


def _read(path: str | None) -> bytes:
    """Return the content of an optional file that OpenSSL has just loaded."""
    try:
        return Path(path).read_bytes() if path else b""
    except OSError:
        return b""


def _warn_of_key_usage(settings: TlsSettings) -> None:
    """Warn of a server certificate that some clients refuse without telling the server why."""
    chain = der.read_pem(_read(settings.cert_file))
    with contextlib.suppress(ValueError):
        if chain and not chain[0].allows(der.DIGITAL_SIGNATURE):
            log.warning(
                "%s lacks the key usage digitalSignature: clients built on BoringSSL, such as"
                " grpcio, may refuse it, and TLS 1.2 works only if its key is RSA; if that affects"
                " you, reissue it with that usage",
                settings.flag("cert_file"),
            )


def _unusable(settings: TlsSettings, field: str, error: Exception) -> TlsError:
    if isinstance(error, ssl.SSLError):
        text = "no certificate in PEM form"
    else:
        text = getattr(error, "strerror", None) or str(error)
    return TlsError(f"{settings.flag(field)} {getattr(settings, field)}: {text}")
