"""What a member's ports serve: gRPC, the JSON gateway and plain HTTP paths.

Client ports serve everything, unless --listen-client-http-urls moves HTTP to separate ports; then
they serve gRPC only. Metrics ports serve /metrics and the health paths, without access control.
They open before the client ports, so that probes get a response while the cluster has no leader
yet.
"""

import logging
import os
import socket
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kvstore.api.version import versions
from kvstore.server.client_port.access import AccessControl
from kvstore.server.client_port.exchange import Exchange, error, respond
from kvstore.server.client_port.http import HttpRouter, health_routes, metrics_routes, status_routes
from kvstore.server.client_port.listener import Listener
from kvstore.server.client_port.protocols import BUFFER_BYTES
from kvstore.server.client_port.router import GrpcRouter
from kvstore.server.client_port.site import Limits, Site
from kvstore.server.config.config import Config
from kvstore.server.descriptors import client_connections, reserved_connections
from kvstore.server.gateway.app import Gateway, max_body_bytes
from kvstore.server.gateway.routes import ALIAS, PREFIX
from kvstore.server.membership.urls import is_tls, is_unix, split_host_port
from kvstore.server.observability.debug_vars import debug_vars
from kvstore.server.observability.health import HealthChecks
from kvstore.server.observability.metrics import ServerMetrics
from kvstore.server.observability.welcome import DASHBOARD_VARIABLE, welcome_page, welcome_routes
from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.server.services.core import Core
from kvstore.server.sockets import close_unix, listen_tcp, listen_unix, unix_path
from kvstore.system.tcp import limit_unsent
from kvstore.tls.contexts import ServerTls, with_own_certificate
from kvstore.tls.settings import TlsSettings

METRICS_CONNECTIONS: Final = 50
"""Maximum number of connections that one metrics port accepts."""

log = logging.getLogger("server")


@dataclass(frozen=True, slots=True)
class Sites:
    """What a member's ports serve.

    Attributes:
        clients: gRPC, and everything else too unless that has ports of its own.
        http: everything except gRPC.
        metrics: for the metrics ports.
    """

    clients: Site
    http: Site
    metrics: Site


def build_sites(
    config: Config, core: Core, router: GrpcRouter, health: HealthChecks, metrics: ServerMetrics
) -> Sites:
    monitoring = {
        **metrics_routes(metrics.scrape),
        **health_routes(health.health),
        **health.probe_routes(),
    }
    status = status_routes(
        version=lambda: versions(core.cluster.version),
        variables=lambda: debug_vars(core.member.raft),
    )

    def page() -> str:
        raft = core.member.raft
        members = core.cluster.members
        lost = [peer for peer in members if peer != raft.id and not core.member.reaches(peer)]
        alarms = core.member.applier.alarms.active()
        dashboard = os.environ.get(DASHBOARD_VARIABLE, "")
        return welcome_page(raft.id, raft.leader, list(members.values()), lost, alarms, dashboard)

    http = HttpRouter({**monitoring, **status, **welcome_routes(page)})
    names = filter(None, (urlsplit(url).hostname for url in config.advertise_client_urls))
    restricted = AccessControl(
        http, origins=config.cors, hosts=config.host_whitelist, own_names=names
    )
    if config.enable_grpc_gateway:
        gateway = Gateway(router, config.max_txn_ops)
        http.mount(PREFIX, gateway)
        http.mount(ALIAS, gateway)
    limits = Limits(
        max_streams=config.max_concurrent_streams,
        ping_s=config.grpc_keepalive_min_s,
        keepalive_s=config.grpc_keepalive_interval_s,
        keepalive_timeout_s=config.grpc_keepalive_timeout_s,
        names_users=config.client_tls.client_cert_auth,
        body_bytes=max_body_bytes(router.max_recv_bytes, config.max_txn_ops),
    )
    http_limits = Limits(names_users=limits.names_users, body_bytes=limits.body_bytes)
    http_handler = _not_grpc if config.listen_client_http_urls else restricted
    return Sites(
        Site(http_handler, router, limits),
        Site(restricted, limits=http_limits),
        Site(HttpRouter(monitoring)),
    )


async def _not_grpc(exchange: Exchange) -> None:
    await respond(exchange, error(415, "this port serves gRPC only (--listen-client-http-urls)"))


def client_listeners(config: Config, sites: Sites, coalescer: WriteCoalescer) -> list[Listener]:
    """Bind the client ports, which share one limit on connections.

    Raises:
        OSError: an address cannot be bound, a certificate cannot be used, or the process may open
            too few descriptors; the text says which.
    """
    urls = config.listen_client_urls
    http_urls = config.listen_client_http_urls
    per_port = client_connections(len(_addresses(urls)) + len(_addresses(http_urls)))
    grpc = Service(sites.clients, http1=not http_urls, max_connections=per_port)
    http = Service(sites.http, http1=True, max_connections=per_port)
    return [
        *_listeners(urls, grpc, config, coalescer),
        *_listeners(http_urls, http, config, coalescer),
    ]


def metrics_listeners(config: Config, sites: Sites, coalescer: WriteCoalescer) -> list[Listener]:
    """Bind the metrics ports. Raises OSError naming the address that cannot be bound."""
    service = Service(
        sites.metrics, http1=True, max_connections=reserved_connections(METRICS_CONNECTIONS)
    )
    return _listeners(config.listen_metrics_urls, service, config, coalescer)


def check_addresses(config: Config) -> None:
    """Bind and release every address. Raises OSError naming one that cannot be bound.

    Before a first start, this shows a taken port while the data directory does not exist yet.
    """
    kinds = (
        config.listen_client_urls,
        config.listen_client_http_urls,
        config.listen_metrics_urls,
        config.listen_peer_urls,
    )
    with ExitStack() as bound:
        for url, *_ in (group for urls in kinds for group in _addresses(urls).values()):
            listener = _bind(url, config)
            bound.callback(listener.close)
            bound.callback(close_unix, listener)


@dataclass(frozen=True, slots=True)
class Service:
    """The settings that all ports of one kind share; see `Listener`."""

    site: Site
    http1: bool
    max_connections: int


def _listeners(
    urls: tuple[str, ...], service: Service, config: Config, coalescer: WriteCoalescer
) -> list[Listener]:
    """Bind `urls`. URLs that differ only in ``http`` and ``https`` share a port."""
    tls = None
    if any(is_tls(url) for url in urls):
        tls = ServerTls(_tls_settings(config), ("h2", "http/1.1") if service.http1 else ("h2",))
    _warn_of_plain(urls, config)
    return [
        Listener(
            service.site,
            _bind(group[0], config),
            coalescer,
            http1=service.http1,
            max_connections=service.max_connections,
            tls=tls if any(is_tls(url) for url in group) else None,
            plain=not all(is_tls(url) for url in group),
        )
        for group in _addresses(urls).values()
    ]


def _addresses(urls: tuple[str, ...]) -> dict[str, list[str]]:
    """Group URLs by address, ignoring the scheme."""
    addresses: dict[str, list[str]] = {}
    for url in urls:
        addresses.setdefault(url.partition("://")[2], []).append(url)
    return addresses


def _tls_settings(config: Config) -> TlsSettings:
    urls = (*config.listen_client_urls, *config.listen_client_http_urls)
    hosts = [split_host_port(url)[0] for url in urls if not is_unix(url)]
    settings = config.client_tls
    return with_own_certificate(settings, Path(config.data_dir, *settings.auto_directory), hosts)


def _warn_of_plain(urls: tuple[str, ...], config: Config) -> None:
    """Warn, in etcd's words, of TLS settings that plaintext ports ignore."""
    for url in urls:
        if is_tls(url) or url in config.listen_metrics_urls:
            continue
        if config.client_tls.on:
            log.warning(
                "scheme is http or unix while key and cert files are present; "
                "ignoring key and cert files",
                extra={"client-url": url},
            )
        if config.client_tls.client_cert_auth:
            log.warning(
                "scheme is http or unix while --client-cert-auth is enabled; "
                "ignoring client cert auth for this URL",
                extra={"client-url": url},
            )


def _bind(url: str, config: Config) -> socket.socket:
    if is_unix(url):
        return listen_unix(unix_path(url))
    bound = listen_tcp(*split_host_port(url), config.client_sockets)
    limit_unsent(bound, BUFFER_BYTES)  # accepted connections inherit this limit
    return bound
