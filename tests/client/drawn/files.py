"""Write the certificates and keys of a drawn case, in the forms in which people save them."""

import base64
import re
import ssl
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, PublicFormat

from tests.tls.forge import TRUE, Cert, encoded, extension, general_name, oid, sequence

SOCKET = "member"
"""The file name of a member's socket, which etcdctl expects in the certificate."""

_CA = (extension(19, sequence(TRUE), critical=True),)
_PAST = datetime.now(UTC) - timedelta(hours=1)
_NAMES = {
    "all": ("IP:127.0.0.1", "DNS:localhost", f"DNS:{SOCKET}"),
    "the address": ("IP:127.0.0.1",),
    "the name": ("DNS:localhost",),
    "another": ("DNS:other.test",),
    "a short wildcard": ("DNS:*.etcd",),
}
_BODY = re.compile(rb"^[A-Za-z0-9+/=]+\n", re.MULTILINE)
_FORMS = {
    "plain": lambda text: text,
    "CRLF": lambda text: text.replace(b"\n", b"\r\n"),
    "text around": lambda text: "Bag Attributes\n  name: Zoë\n".encode() + text + b"\n# end\n",
    "no last newline": bytes.rstrip,
    "one long line": lambda text: re.sub(rb"(?<=[\w+/]{64})\n(?!-)", b"", text),
    "trailing spaces": lambda text: text.replace(b"\n", b" \t\n"),
    "indented body": lambda text: _BODY.sub(rb"  \g<0>", text),
    "byte order mark": lambda text: text.decode().encode("utf-8-sig"),
    "DER": lambda text: base64.b64decode(b"".join(_BODY.findall(text)).split(b"=")[0] + b"=="),
    "empty": lambda _: b"",
    "UTF-16": lambda text: text.decode().encode("utf-16"),
    "base64": base64.b64encode,
    "cut short": lambda text: text[:60],
    "newlines lost": lambda text: text.replace(b"\n", b" "),
}


def root(key):
    return Cert(f"root {key}", extensions=_CA, key=key)


def pem(*certificates):
    return "".join(ssl.DER_cert_to_PEM_cert(encoded(each)) for each in certificates).encode()


def key_pem(certificate, encoding="PKCS #8"):
    key, form = certificate.private, PrivateFormat.PKCS8
    if encoding == "public":
        return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    if encoding == "OpenSSH":
        form = PrivateFormat.OpenSSH
    elif encoding.startswith(("traditional", "after")) and certificate.key != "Ed25519":
        form = PrivateFormat.TraditionalOpenSSL
    cipher = serialization.NoEncryption()
    if "encrypted" in encoding:
        cipher = serialization.BestAvailableEncryption(b"secret")
    curve = base64.encodebytes(oid("1.2.840.10045.3.1.7"))
    parameters = b"-----BEGIN EC PARAMETERS-----\n%s-----END EC PARAMETERS-----\n" % curve
    before = parameters if encoding == "after parameters" else b""
    return before + key.private_bytes(Encoding.PEM, form, cipher)


def _issue(case, owner, *extensions):
    """Return the certificate of the server or the client, and the chain that it sends."""
    kind, issuer = case[f"{owner}'s certificate"], root(case["authority's key"])
    if kind.endswith(("intermediate", "with the root", "order")):
        issuer = Cert("intermediate", issuer, _CA)
    usage = {
        "only for clients": extension(37, sequence(oid("1.3.6.1.5.5.7.3.2"))),
        "not for signatures": extension(15, b"\3\2\5\x20"),
    }.get(kind, extension(19, sequence()))
    leaf = Cert(
        owner,
        None if kind == "self-signed" else issuer,
        (usage, *extensions),
        key=case[f"{owner}'s key"],
        until=_PAST if kind == "expired" else None,
    )
    return leaf, {
        "from an intermediate": leaf.chain[:2],
        "sent with the root": leaf.chain,
        "in reverse order": leaf.chain[1::-1],
    }.get(kind, [leaf])


def server_certificate(case):
    names = map(general_name, _NAMES[case["server's names"]])
    return _issue(case, "server", extension(17, sequence(*names)))


def _save(path, text, form="plain"):
    if form == "a directory":
        path.mkdir()
    elif form != "missing":
        path.write_bytes(_FORMS[form](text))
    return str(path)


def write_authorities(case, directory):
    """Return the flags and the variables that say what the client trusts."""
    leaf, other = server_certificate(case)[0], pem(Cert("other", extensions=_CA))
    top = leaf.chain[-1]
    text = {
        "the root": pem(top),
        "a bundle": other + pem(*leaf.chain[1:-1], top),
        "the root twice": pem(top, top),
        "the old root too": pem(replace(top, until=_PAST, serial=2), top),
        "the root and a key": key_pem(top) + pem(top),
        "a damaged one first": other[:93] + other[158:] + pem(top),
        "the issuer": pem(leaf.issuer or leaf),
        "the leaf": pem(leaf),
        "another root": other,
        "a key": key_pem(top),
    }[case["trusted"]]
    (folder := directory / "trusted").mkdir()
    file = _save(folder / "ca.crt", text, case["cacert's form"])
    another = {"cacert": _save(directory / "other.crt", other)}
    return {
        "cacert": ({"cacert": file}, {}),
        "nothing": ({}, {}),
        "SSL_CERT_DIR": ({}, {"SSL_CERT_DIR": str(folder)}),
        "a list in SSL_CERT_DIR": ({}, {"SSL_CERT_DIR": f"{directory}/absent:{folder}"}),
        "SSL_CERT_FILE under another cacert": (another, {"SSL_CERT_FILE": file}),
    }.get(case["trusted through"], ({}, {case["trusted through"]: file}))


def write_pair(case, directory):
    """Return the flags for the client's certificate and key."""
    (leaf, sent), pair = _issue(case, "client"), case["pair"]
    owner = {
        "another key": Cert("other"),
        "another type of key": Cert("other", key="RSA-2048" if leaf.key == "P-256" else "P-256"),
    }.get(pair, leaf)
    texts = [pem(*sent), key_pem(owner, case["key's encoding"])]
    if pair.startswith("one file"):
        both = b"".join(texts if pair == "one file" else texts[::-1])
        return dict.fromkeys(("cert", "key"), _save(directory / "both", both, case["cert's form"]))
    cert = _save(directory / "client.crt", texts[0], case["cert's form"])
    key = _save(directory / "client.key", texts[1], case["key's form"])
    return {
        "none": {},
        "only cert": {"cert": cert},
        "only key": {"key": key},
        "swapped": {"cert": key, "key": cert},
    }.get(pair, {"cert": cert, "key": key})
