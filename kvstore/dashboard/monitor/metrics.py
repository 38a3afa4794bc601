"""Fetches the few series of ``/metrics`` that the monitor uses."""

import contextlib
import os
import re
import ssl
import time
from collections import defaultdict
from email.utils import parsedate_to_datetime
from typing import Final

import aiohttp

from kvstore.client import Endpoint, Tls
from kvstore.client.channels import uses_tls
from kvstore.client.credentials import TlsFiles
from kvstore.tls import der
from kvstore.tls.pem import tidied_path

_SAMPLE: Final = re.compile(
    r"^(etcd_(?:server_(?:id|go_version|has_leader|is_leader|is_learner|quota_backend_bytes"
    r"|proposals_(?:applied|committed)_total)|mvcc_(?:range_total|db_total_size_in_bytes)"
    r"|debugging_mvcc_(?:watcher|keys)_total|debugging_server_alarms"
    r"|network_(?:active|known)_peers|disk_wal_fsync_duration_seconds_(?:sum|count))"
    r"|process_start_time_seconds|kvstore_(?:reads_refused_total|network_peer_(?:unreachable|refused)"
    r"|tls_certificate_expires_in_seconds|server_release"
    r"|server_(?:history|last_log_(?:term|index)|log_stalled|member_waiting|others_serve)))"
    r"(?:\{(.*)\})? (-?\d[\d.e+-]*)$",
    re.MULTILINE,
)
_LABEL: Final = re.compile(r'(\w+)="([^"]*)"')


class Metrics:
    """One scrape. It is empty if the member did not answer.

    Attributes:
        taken_at: seconds since 1970, by the member's clock if it sent a Date header.
    """

    def __init__(self, text: str = "", date: str = "") -> None:
        try:
            self.taken_at = parsedate_to_datetime(date).timestamp()
        except ValueError:
            self.taken_at = time.time()
        self._samples: dict[str, list[tuple[dict[str, str], float]]] = defaultdict(list)
        for name, labels, value in _SAMPLE.findall(text):
            self._samples[name].append((dict(_LABEL.findall(labels)), float(value)))

    def series(self, name: str) -> list[tuple[dict[str, str], float]]:
        """Return the labels and value of each series of a metric."""
        return self._samples.get(name, [])

    def value(self, name: str) -> float | None:
        """Return the sum of a metric's series, or None if it has none."""
        series = self.series(name)
        return sum(value for _, value in series) if series else None


class Scraper:
    """Reads one member's ``/metrics`` on its client port."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, timeout_s: float) -> None:
        secure = uses_tls(endpoint, tls)
        self._tls = tls or Tls()
        self._files = TlsFiles(self._tls) if secure else None
        self._credentials: object = None
        self._context: ssl.SSLContext | bool = True
        self._reload()
        address = endpoint.target
        connector: aiohttp.BaseConnector
        if address.startswith("unix:"):
            connector = aiohttp.UnixConnector(address.removeprefix("unix:"))
            address = "localhost"
        else:
            connector = aiohttp.TCPConnector()
        self._url = f"{'https' if secure else 'http'}://{address}/metrics"
        self._session = aiohttp.ClientSession(
            connector=connector,
            skip_auto_headers=["Accept-Encoding"],
            timeout=aiohttp.ClientTimeout(total=timeout_s),
        )

    async def scrape(self) -> Metrics:
        """Return the metrics. Some deployments serve none here, which is not an error."""
        try:
            async with self._session.get(
                self._url, ssl=self._context, allow_redirects=False
            ) as response:
                text = (await response.read()).decode(errors="replace")
                return Metrics(text, response.headers.get("Date", ""))
        except aiohttp.ClientError, OSError, ValueError:
            self._reload()
            return Metrics()

    def _reload(self) -> None:
        """Follow the TLS files, which may have been renewed. The client reports unusable ones."""
        with contextlib.suppress(OSError, ValueError):
            if self._files and (current := self._files.credentials()) is not self._credentials:
                self._context = _context(self._tls, self._files.authorities)
                self._credentials = current

    async def close(self) -> None:
        await self._session.close()


def _context(tls: Tls, authorities: bytes) -> ssl.SSLContext:
    """Return a context that accepts what gRPC and etcdctl accept."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(cadata=b"".join(each.der for each in der.read_pem(authorities)))
    if os.path.isfile(tls.cert) and os.path.isfile(tls.key):  # a pipe cannot be read again
        with tidied_path(tls.cert) as chain, tidied_path(tls.key) as private:
            context.load_cert_chain(chain, private, password="")
    return context
