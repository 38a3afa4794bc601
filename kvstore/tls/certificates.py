"""Create certificates: a private CA, its leaf certificates, and those for ``--auto-tls``.

Everything is written so that a power cut leaves either a whole pair of files or none that is used:
the key first, then the certificate, each under a temporary name until it is durable. The trade-off:
the authority's key lies unencrypted next to what it signs, which is right for a test cluster and a
small installation, and wrong for a company's.
"""

import ipaddress
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvstore.system.clock import utc_now
from kvstore.system.files import atomic_write, sync_directory
from kvstore.tls.pem import split_blocks
from kvstore.tls.settings import EXPIRES_SOON, OWN_CERTIFICATE

AUTHORITY_YEARS: Final = 10
CLOCK_SKEW: Final = timedelta(hours=1)
"""How far a new certificate is backdated, for machines whose clocks are behind."""
YEAR: Final = timedelta(days=365)

SERVER_USAGE: Final = (ExtendedKeyUsageOID.SERVER_AUTH,)
CLIENT_USAGE: Final = (ExtendedKeyUsageOID.CLIENT_AUTH,)
PEER_USAGE: Final = (*SERVER_USAGE, *CLIENT_USAGE)
"""A member is also a TLS client: it dials peers, and etcd's gateway dials its own client port."""


@dataclass(frozen=True, slots=True)
class Pair:
    """A certificate and its key, both as PEM."""

    certificate: bytes
    key: bytes

    def write(self, certificate: Path, key: Path) -> None:
        """Write both files durably, the key readable only by its owner. Raises OSError."""
        with atomic_write(key, 0o600, durable=True) as file:
            file.write(self.key)
        with atomic_write(certificate, 0o644, durable=True) as file:
            file.write(self.certificate)


class Authority:
    """A certificate authority that signs with a P-256 key.

    Attributes:
        pair: its key and its own certificate, without any other CA.
    """

    def __init__(self, pair: Pair) -> None:
        """Use the CA that has this key. Raises ValueError if no certificate in `pair` is its."""
        listed = _load_each(pair.certificate)
        key = serialization.load_pem_private_key(pair.key, None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("the key of the authority is not an elliptic-curve key")
        if not (own := [each for each in listed if each.public_key() == key.public_key()]):
            raise ValueError("the key of the authority does not belong to its certificate")
        self._certificate = max(own, key=lambda each: each.not_valid_after_utc)
        self._key = key
        self.pair = Pair(self._certificate.public_bytes(serialization.Encoding.PEM), pair.key)

    @classmethod
    def create(cls, common_name: str, now: datetime) -> Authority:
        """Make a new authority that is valid for `AUTHORITY_YEARS`."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = _name(NameOID.COMMON_NAME, common_name)
        builder = (
            _builder(name, name, key, now, AUTHORITY_YEARS)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_key_usage(signs_certificates=True), critical=True)
        )
        return cls(_pair(builder.sign(key, hashes.SHA256()), key))

    def has_signed(self, pem: bytes) -> bool:
        return is_signed_by(pem, self.pair.certificate)

    def issue(
        self,
        common_name: str,
        hosts: Iterable[str],
        usages: Sequence[x509.ObjectIdentifier],
        now: datetime,
        years: int,
    ) -> Pair:
        """Make a certificate, which never outlives the authority.

        Args:
            common_name: a client's user name with ``--client-cert-auth``. May be empty.
            hosts: names and IP addresses at which the owner is reached.
            usages: `CLIENT_USAGE`, `SERVER_USAGE` or `PEER_USAGE`.

        Raises:
            ValueError: a host is neither a name nor an address.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        issuer = self._certificate
        kind = NameOID.COMMON_NAME if common_name else NameOID.ORGANIZATION_NAME
        name = _name(kind, common_name or "kvstore")
        identifier = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        builder = _leaf(
            _builder(name, issuer.subject, key, now, years, issuer.not_valid_after_utc),
            hosts,
            usages,
        ).add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier),
            critical=False,
        )
        return _pair(builder.sign(self._key, hashes.SHA256()), key)


def own_certificate(directory: Path, hosts: Sequence[str], years: int) -> tuple[Path, Path]:
    """Return the files of the certificate of ``--auto-tls`` or ``--peer-auto-tls``.

    It is made on the first call, like etcd's: self-signed, for the organization "etcd". Later calls
    return the same files, even if the hosts have changed or it has expired. Its key is not on P-521
    as etcd's is: Chromium refuses that curve.

    Args:
        hosts: names and IP addresses of the listening URLs, without ports.

    Raises:
        OSError: the files cannot be written.
        ValueError: a host is neither a name nor an address.
    """
    certificate = directory / OWN_CERTIFICATE
    key_file = directory / "key.pem"
    if not (certificate.exists() and key_file.exists()):
        key = ec.generate_private_key(ec.SECP256R1())
        name = _name(NameOID.ORGANIZATION_NAME, "etcd")
        builder = _leaf(_builder(name, name, key, utc_now(), years), hosts, SERVER_USAGE)
        make_private_directory(directory)
        _pair(builder.sign(key, hashes.SHA256()), key).write(certificate, key_file)
    return certificate, key_file


def is_signed_by(pem: bytes, authorities: bytes) -> bool:
    """Return whether any CA in `authorities` has signed the first certificate of a PEM file."""
    for authority in _load_each(authorities):
        with suppress(InvalidSignature, TypeError, ValueError):
            _load(pem).verify_directly_issued_by(authority)
            return True
    return False


def expires_soon(pem: bytes, now: datetime) -> bool:
    """Return whether the first certificate of a PEM file expires within `EXPIRES_SOON`.

    `now` must be timezone-aware. Raises ValueError if the file has no certificate.
    """
    return valid_until(pem) - now < EXPIRES_SOON


def valid_until(pem: bytes) -> datetime:
    """Return when the first certificate of a PEM file expires. Raises ValueError."""
    return _load(pem).not_valid_after_utc


def hosts_of(pem: bytes) -> tuple[str, ...]:
    """Return the host names and IP addresses of a certificate. Raises ValueError."""
    extensions = _load(pem).extensions
    try:
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    return tuple(str(name.value) for name in names)


def make_private_directory(path: Path) -> None:
    """Create a directory for keys (mode 0700), durably; an existing one is left as it is."""
    if not path.is_dir():
        make_private_directory(path.absolute().parent)
        path.mkdir(mode=0o700)
        sync_directory(path.absolute().parent)


def _load(pem: bytes) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(pem)
    except x509.InvalidVersion as error:
        raise ValueError(str(error)) from error


def _load_each(pem: bytes) -> Iterator[x509.Certificate]:
    for block in split_blocks(pem):
        with suppress(ValueError):
            yield _load(block)


def _name(kind: x509.ObjectIdentifier, text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(kind, text)])


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    now: datetime,
    years: int,
    latest: datetime | None = None,
) -> x509.CertificateBuilder:
    """Return a builder with the fields common to all certificates. `latest` caps the expiry."""
    end = now + years * YEAR
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(end if latest is None else min(end, latest))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _leaf(
    builder: x509.CertificateBuilder,
    hosts: Iterable[str],
    usages: Sequence[x509.ObjectIdentifier],
) -> x509.CertificateBuilder:
    builder = (
        builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    )
    if names := [_host(host) for host in dict.fromkeys(hosts) if host]:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=not signs_certificates,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _pair(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> Pair:
    pem = serialization.Encoding.PEM
    return Pair(
        certificate.public_bytes(pem),
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
    )


def _pin_datetime_classes() -> None:
    """Make cryptography look up the real classes of `datetime`, which it keeps from its first use.

    If that use came under freezegun, it would keep the stand-ins, and could sign nothing more in
    this process once time runs again.
    """
    names = vars(sys.modules["datetime"])
    current = {name: names[name] for name in ("date", "datetime")}
    for name, kind in current.items():
        names[name] = next(base for base in kind.__mro__ if base.__module__ == "datetime")
    try:
        valid_until(Authority.create("unused", utc_now()).pair.certificate)
    finally:
        names.update(current)


_pin_datetime_classes()
