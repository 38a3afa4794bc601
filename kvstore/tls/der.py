"""Read the fields of an X.509 certificate (RFC 5280, section 4.1).

`cryptography` rejects a whole subject, or all extensions, for one oddity that etcd tolerates: a
Latin-1 locality, a path length in a leaf. Here a field is decoded only when it is needed.
Malformed data raises ValueError. Object identifiers are the hex of their encoded form.
"""

import base64
import codecs
import contextlib
import re
from datetime import datetime
from functools import cached_property, lru_cache
from typing import Final

KEY_ID: Final = "551d0e"
KEY_USAGE: Final = "551d0f"
ALT_NAMES: Final = "551d11"
BASIC_CONSTRAINTS: Final = "551d13"
NAME_CONSTRAINTS: Final = "551d1e"
CRL_POINTS: Final = "551d1f"
POLICIES: Final = "551d20"
POLICY_MAPPINGS: Final = "551d21"
AUTHORITY_KEY_ID: Final = "551d23"
POLICY_CONSTRAINTS: Final = "551d24"
EXTENDED_KEY_USAGE: Final = "551d25"
INHIBIT_ANY_POLICY: Final = "551d36"
AUTHORITY_ACCESS: Final = "2b06010505070101"
NETSCAPE_TYPE: Final = "6086480186f8420101"

ANY_USAGE: Final = "551d2500"
SERVER_AUTH: Final = "2b06010505070301"
CLIENT_AUTH: Final = "2b06010505070302"

RSA_KEY: Final = "2a864886f70d010101"
EC_KEY: Final = "2a8648ce3d0201"
ED25519: Final = "2b6570"

DIGITAL_SIGNATURE: Final = 0x80
CERT_SIGN: Final = 0x04
"""Bits of the key usage."""

EMAIL: Final = 0x81
DNS: Final = 0x82
URI: Final = 0x86
IP: Final = 0x87
"""Tags of alternative names."""

OID: Final = 0x06
SEQUENCE: Final = 0x30

_BOOLEAN = 0x01
_INTEGER = 0x02
_BITS = 0x03
_OCTETS = 0x04
_T61 = 0x14
_UTC_TIME = 0x17
_SET = 0x31
_VERSION = 0xA0
_EXTENSIONS = 0xA3
_COMMON_NAME: Final = "550403"
_PEM: Final = re.compile(
    rb"^(?:\xef\xbb\xbf)?-----BEGIN (?:X509 |TRUSTED )?CERTIFICATE-----([^-]*)-----END",
    re.MULTILINE,
)
_WIDE_STRINGS: Final = {0x1C: "utf-32-be", 0x1E: "utf-16-be"}


def elements(data: bytes) -> list[tuple[int, bytes]]:
    """Split consecutive DER elements into (tag, content)."""
    result = []
    offset = 0
    while offset < len(data):
        tag, start, offset = _element(data, offset)
        result.append((tag, data[start:offset]))
    return result


def _element(data: bytes, at: int) -> tuple[int, int, int]:
    """Return the tag of the element at an offset, and the start and end of its content."""
    tag, length = data[at : at + 2]
    at += 2
    if tag & 0x1F == 0x1F:
        raise ValueError("not DER")
    if length >= 0x80:
        start, at = at, at + length - 0x80
        length = int.from_bytes(data[start:at])
        if length < 0x80 or not data[start]:
            raise ValueError("not DER")
    if at + length > len(data):
        raise ValueError("truncated element")
    return tag, at, at + length


def content(data: bytes, tag: int = SEQUENCE) -> bytes:
    """Return the content of the only element in `data`."""
    [(actual_tag, body)] = elements(data)
    if actual_tag != tag:
        raise ValueError(f"tag {actual_tag:#x} instead of {tag:#x}")
    return body


def items(data: bytes, tag: int = SEQUENCE) -> list[bytes]:
    """Return the contents of consecutive elements that must all have one tag."""
    parsed = elements(data)
    if any(other != tag for other, _ in parsed):
        raise ValueError(f"an element without tag {tag:#x}")
    return [body for _, body in parsed]


def first(data: bytes, tag: int = SEQUENCE) -> bytes:
    """Return the content of the first element. Go and OpenSSL ignore the rest of an extension."""
    return content(data[: _element(data, 0)[2]], tag)


def encode(tag: int, inside: bytes) -> bytes:
    if len(inside) < 0x80:
        return bytes((tag, len(inside))) + inside
    length = len(inside).to_bytes((len(inside).bit_length() + 7) // 8)
    return bytes((tag, 0x80 + len(length))) + length + inside


class Certificate:
    """A certificate, neither verified nor trusted.

    Attributes:
        signed: the part that `signature` covers.
        algorithm: the signature's object identifier and parameters, encoded.
        issuer, subject, public_key: DER-encoded.
        extensions: object identifier -> encoded value.
        critical: identifiers of the critical extensions.
    """

    def __init__(self, der: bytes) -> None:
        self.der = der
        signed, algorithm, (tag, signature) = elements(content(der))
        fields = elements(signed[1])
        self.version = 1
        if fields and fields[0][0] == _VERSION:
            self.version += int.from_bytes(content(fields.pop(0)[1], _INTEGER))
        serial, signed_algorithm, issuer, validity, subject, key, *optional = fields
        if algorithm != signed_algorithm or tag != _BITS or signature[:1] != b"\0":
            raise ValueError("malformed signature")
        self.signed = encode(*signed)
        self.algorithm = algorithm[1]
        self.signature = signature[1:]
        self.serial = int.from_bytes(serial[1], signed=True)
        self.issuer = encode(*issuer)
        self.subject = encode(*subject)
        self.public_key = encode(*key)
        self._validity = validity[1]
        self.extensions: dict[str, bytes] = {}
        self.critical: set[str] = set()
        listed = dict(optional).get(_EXTENSIONS)
        for extension in items(content(listed)) if listed else ():
            (_, oid), *flags, (tag, value) = elements(extension)
            if oid.hex() in self.extensions:
                raise ValueError("duplicate extension")
            self.extensions[oid.hex()] = value
            if tag != _OCTETS or flags not in ([], [(_BOOLEAN, b"\0")], [(_BOOLEAN, b"\xff")]):
                raise ValueError("malformed extension")
            if flags and any(flags[0][1]):
                self.critical.add(oid.hex())

    def extension(self, oid: str) -> list[tuple[int, bytes]]:
        """Return the elements of an extension that is a sequence; none if it is absent."""
        return elements(first(self.extensions[oid])) if oid in self.extensions else []

    def listed(self, oid: str, tag: int = SEQUENCE) -> list[bytes]:
        """Return the items of an extension that is a list of one type; none if it is absent."""
        return items(first(self.extensions[oid]), tag) if oid in self.extensions else []

    @cached_property
    def names(self) -> list[tuple[int, bytes]]:
        """Its alternative names, as (tag, name). Go reads them only in version 3."""
        return self.extension(ALT_NAMES) if self.version == 3 else []

    @cached_property
    def key_type(self) -> str:
        """The object identifier of its key's algorithm."""
        return first(first(content(self.public_key)), OID).hex()

    @cached_property
    def common_name(self) -> str:
        """The last common name of the subject, as in Go; empty if there is none."""
        names = [_text(*value) for oid, value in attributes(self.subject) if oid == _COMMON_NAME]
        return names[-1] if names else ""

    @cached_property
    def validity(self) -> tuple[datetime, datetime]:
        """The first and the last moment at which it is valid."""
        start, end = elements(self._validity)
        return _time(*start), _time(*end)

    @property
    def is_ca(self) -> bool:
        """Whether its basic constraints say ``CA:TRUE``."""
        return dict(self.extension(BASIC_CONSTRAINTS)).get(_BOOLEAN) == b"\xff"

    @property
    def path_length(self) -> int | None:
        """The most intermediate CAs that may be below it; None for any number."""
        encoded = dict(self.extension(BASIC_CONSTRAINTS)).get(_INTEGER)
        return None if encoded is None else int.from_bytes(encoded, signed=True)

    @property
    def key_id(self) -> bytes | None:
        return first(self.extensions[KEY_ID], _OCTETS) if KEY_ID in self.extensions else None

    @property
    def extended_usages(self) -> set[str]:
        return {oid.hex() for oid in self.listed(EXTENDED_KEY_USAGE, OID)}

    def allows(self, usage: int) -> bool:
        """Return whether its key usage has this bit, or is absent."""
        if KEY_USAGE not in self.extensions:
            return True
        return bool(int.from_bytes(first(self.extensions[KEY_USAGE], _BITS)[1:2]) & usage)


@lru_cache(maxsize=128)
def parse(der: bytes) -> Certificate:
    """Read a certificate. Cached, because each handshake needs it several times."""
    return Certificate(der)


def read_pem(pem: bytes) -> list[Certificate]:
    """Return the certificates of a PEM file, without the malformed ones."""
    certificates = []
    for block in _PEM.findall(pem):
        with contextlib.suppress(ValueError):
            certificates.append(Certificate(base64.b64decode(block)))
    return certificates


@lru_cache(maxsize=16)  # each scrape asks, and a bundle of CAs may be large
def first_expiry(pem: bytes) -> datetime:
    """Return when the first of a PEM file's certificates expires. Raises ValueError if it has none.

    A certificate does not count if the file also has its renewal, with the same subject and key.
    """
    by_end = sorted(read_pem(pem), key=lambda each: each.validity[1])
    return min({(each.subject, each.public_key): each.validity[1] for each in by_end}.values())


def attributes(name: bytes) -> list[tuple[str, tuple[int, bytes]]]:
    """Return the (object identifier, (tag, value)) pairs of a subject or issuer."""
    pairs = (elements(pair) for part in items(content(name), _SET) for pair in items(part))
    return [(oid.hex(), value) for (_, oid), value in pairs]


def load_decoders() -> None:
    """Load the modules that Python would otherwise import during the first handshakes."""
    _time(_UTC_TIME, b"700101000000Z")
    for encoding in _WIDE_STRINGS.values():
        codecs.lookup(encoding)


def _text(tag: int, data: bytes) -> str:
    try:
        return data.decode(_WIDE_STRINGS.get(tag, "utf-8"))
    except UnicodeDecodeError:
        if tag != _T61:
            raise
        return data.decode("latin-1")


def _time(tag: int, data: bytes) -> datetime:
    text = data.decode("ascii")
    if tag == _UTC_TIME:
        text = ("19" if text >= "50" else "20") + text
    return datetime.strptime(text, "%Y%m%d%H%M%S%z")
