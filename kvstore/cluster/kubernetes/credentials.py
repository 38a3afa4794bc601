"""The certificates, tokens and kubeconfig files of a control plane. Existing keys are reused."""

import base64
import hmac
import json
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvstore.cluster.credentials.certs import (
    AUTHORITY,
    DEFAULT_HOSTS,
    MAX_YEARS,
    SERVER,
    Folder,
    make_certificates,
)
from kvstore.system.clock import utc_now
from kvstore.system.files import atomic_write

ADMIN: Final = "admin"
_SIGNER: Final = "service-accounts"
_EGRESS: Final = "egress"


class Credentials:
    """The credential files of a control plane. Every user is an administrator.

    Attributes:
        authority: the CA certificate.
        serving: kube-apiserver's certificate and key.
        signing_key: the key for the tokens of service accounts.
        egress: the files with which kube-apiserver calls the egress proxy.
    """

    def __init__(self, directory: Path, users: Sequence[str]) -> None:
        """Make the files in a private directory. Raises CertsError, OSError."""
        folder = Folder(directory)
        holders = [_SIGNER, _EGRESS]
        make_certificates(folder, DEFAULT_HOSTS, holders, utc_now(), years=MAX_YEARS)
        self.authority = folder.files(AUTHORITY)[0]
        self._signer = folder.of_user(_SIGNER)
        self.signing_key = self._signer.key
        self.egress = folder.of_user(_EGRESS)
        self.serving = folder.files(SERVER)
        self._tokens = directory / "tokens.csv"
        secret = directory / "secret"
        if not secret.exists():
            _write_private(secret, secrets.token_hex())
        key = secret.read_bytes()
        tokens = {user: hmac.digest(key, user.encode(), "sha256").hex() for user in (ADMIN, *users)}
        self.token = tokens[ADMIN]
        rows = (f"{token},{user},{user},system:masters\n" for user, token in tokens.items())
        _write_private(self._tokens, "".join(rows))

    def apiserver_flags(self) -> list[str]:
        return [
            f"--tls-cert-file={self.serving[0]}",
            f"--tls-private-key-file={self.serving[1]}",
            f"--token-auth-file={self._tokens}",
            "--anonymous-auth=false",
            "--authorization-mode=Node,RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={self._signer.cert}",
            f"--service-account-signing-key-file={self.signing_key}",
        ]

    def write_kubeconfig(self, path: Path, url: str) -> None:
        """Write a self-contained kubeconfig, so that it can be copied elsewhere."""
        authority = base64.b64encode(self.authority.read_bytes()).decode()
        server = {"server": url, "certificate-authority-data": authority}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "kvstore",
            "clusters": [{"name": "kvstore", "cluster": server}],
            "users": [{"name": ADMIN, "user": {"token": self.token}}],
            "contexts": [{"name": "kvstore", "context": {"cluster": "kvstore", "user": ADMIN}}],
        }
        _write_private(path, json.dumps(config, indent=2) + "\n")


def _write_private(path: Path, text: str) -> None:
    with atomic_write(path, 0o600, durable=False) as file:
        file.write(text.encode())
