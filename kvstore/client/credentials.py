"""TLS files that are read again for each new connection, so that a renewal takes effect."""

from __future__ import annotations

import logging
import os
import ssl
from typing import Any, Final

import grpc

from kvstore.client import worker
from kvstore.client.errors import InvalidSetting

log: Final = logging.getLogger("kvstore.client")


class TlsFiles:
    """The last usable contents of the files of a `Tls`."""

    def __init__(self, tls: Any) -> None:
        """Raises InvalidSetting for a malformed file, and OSError for an unreadable one."""
        if not hasattr(tls, "cacert"):
            raise TypeError(f"tls must be Tls(cacert, cert, key), not {tls!r}")
        paths = (tls.cacert, tls.key, tls.cert)
        self._pem = self._rejected = [_read_pem(path) for path in paths]
        if bool(tls.cert) != bool(tls.key):  # grpcio would abort the process
            raise InvalidSetting("a client certificate needs both files: cert and key")
        # Keep absolute paths, since a daemon may chdir. Skip pipes, which cannot be read again.
        self._paths = [os.path.abspath(p) if p and os.path.isfile(p) else "" for p in paths]
        self._credentials = grpc.ssl_channel_credentials(*self._pem)

    def credentials(self) -> grpc.ChannelCredentials:
        """Return the same object until the files change. A half-done renewal is ignored."""
        pem: list[bytes | None] = []
        try:
            pem = [_read_pem(path) or old for path, old in zip(self._paths, self._pem, strict=True)]
            if pem != self._pem:
                self._validate()
                self._pem, self._credentials = pem, grpc.ssl_channel_credentials(*pem)
        except (OSError, InvalidSetting) as error:
            if pem != self._rejected:
                text = "the TLS files cannot be used, so their old contents stay: %s"
                worker.log_in_caller(log.warning, text, error)
            self._rejected = pem
        return self._credentials

    def _validate(self) -> None:
        cacert, key, cert = self._paths
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.set_ciphers("DEFAULT:@SECLEVEL=0")  # the server decides which keys are too weak
        if cacert:
            context.load_verify_locations(cacert)
        if cert and key:
            context.load_cert_chain(cert, key, password="")


def _read_pem(path: str) -> bytes | None:
    if not path:
        return None
    with open(path, "rb") as file:
        pem = file.read()
    if b"-----BEGIN " not in pem:
        raise InvalidSetting(f"{path} is not a PEM file")
    return pem
