"""Warn before certificates expire: in the log at start and once a day, and by a metric.

An expired certificate fails every new connection, on all members whose certificates were issued on
the same day. A file may be renewed while the server runs, which counts once the server can load it.
"""

import asyncio
import logging
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from kvstore.server.config.config import Config
from kvstore.tls import der
from kvstore.tls.contexts import in_use
from kvstore.tls.settings import EXPIRES_SOON, OWN_CERTIFICATE

DAY_S: Final = 86_400.0

log = logging.getLogger("server")


def certificate_files(config: Config) -> dict[str, Path]:
    """Return the files with the certificates that this member uses, by the name of their flag."""
    files = {}
    for settings in (config.client_tls, config.peer_tls):
        for field in ("cert_file", "client_cert_file", "trusted_ca_file"):
            if path := getattr(settings, field):
                files[settings.flag(field).lstrip("-")] = Path(path)
        if settings.auto and not settings.cert_file:
            name = settings.flag("auto_tls").lstrip("-")
            files[name] = Path(config.data_dir, *settings.auto_directory, OWN_CERTIFICATE)
    return files


def seconds_left(files: Mapping[str, Path]) -> dict[str, float]:
    """Return the seconds until the first certificate of each file expires; negative if it has.

    Files without a certificate are left out: one may be half written at the moment, and at start
    they are an error.
    """
    now = datetime.now(UTC)
    seconds = {}
    for name, path in files.items():
        try:
            end = min(map(der.first_expiry, in_use(path) or {path.read_bytes()}))
            seconds[name] = (end - now).total_seconds()
        except OSError, ValueError:
            continue
    return seconds


def warn_of_expiry(files: Mapping[str, Path]) -> None:
    for name, left_s in seconds_left(files).items():
        if left_s < EXPIRES_SOON.total_seconds():
            log.warning(
                "a certificate %s: renew it; a running server uses the new file without a restart",
                "has expired" if left_s < 0 else "expires soon",
                extra={"flag": name, "file": str(files[name]), "days-left": int(left_s // DAY_S)},
            )


async def warn_daily(files: Mapping[str, Path]) -> None:
    while True:
        warn_of_expiry(files)
        await asyncio.sleep(DAY_S)
