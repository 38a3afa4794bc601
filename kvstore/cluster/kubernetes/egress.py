"""Keeps the control plane's connections on this machine.

Objects name the addresses that kube-apiserver dials: those of webhooks, APIServices, nodes and
pods. A Service's address means nothing here, but may be a real host on the developer's network.
With an egress selector, kube-apiserver hands each such connection to a proxy, and this one refuses
all that would leave the machine. It looks up no name, as that would ask a name server.
"""

import asyncio
import contextlib
import ipaddress
import json
import socket
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from kvstore.cluster.kubernetes.api import HOST
from kvstore.cluster.kubernetes.credentials import Credentials
from kvstore.cluster.proxies.links.loop_thread import LoopThread

FLAG: Final = "--egress-selector-config-file"
_REFUSAL: Final = (
    "kvstore lets kube-apiserver dial only this machine, and no pod runs behind a Service."
    " Give a webhook a clientConfig.url at 127.0.0.1, or leave out its configuration."
    f" To allow any address, pass flags=['{FLAG}='] to ControlPlane"
)
_CHUNK_BYTES: Final = 64 * 1024


def _proxy_variables(url: str) -> dict[str, str]:
    values = {"http_proxy": url, "https_proxy": url, "all_proxy": url, "no_proxy": ""}
    return values | {name.upper(): value for name, value in values.items()}


NO_PROXY: Final = _proxy_variables("")
"""Disables HTTP proxies for kube-apiserver, since a local proxy could forward to any host."""
DEAD_PROXY: Final = _proxy_variables(f"http://{HOST}:0")
"""Blocks egress for the other components: Go exempts loopback, and nothing listens on port 0."""


def is_overridden(flags: Sequence[str]) -> bool:
    """Return whether a user's flags for kube-apiserver replace the egress proxy."""
    return any(flag.partition("=")[0].replace("_", "-") == FLAG for flag in flags)


class EgressProxy:
    """An HTTP CONNECT proxy. Only callers with a certificate of the control plane can use it.

    Attributes:
        flags: the flags for kube-apiserver, which must start after `open`.
    """

    def __init__(self, config: Path, credentials: Credentials) -> None:
        self._config = config
        self._credentials = credentials
        self._running = contextlib.ExitStack()
        self._is_open = False
        # For a node's host name, kube-apiserver would ask a name server before it dials.
        self.flags = [f"{FLAG}={config}", "--kubelet-preferred-address-types=InternalIP,ExternalIP"]

    def open(self) -> None:
        """Start listening and write the egress selector's configuration, unless already open."""
        if self._is_open:
            return
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*self._credentials.serving)
        context.load_verify_locations(self._credentials.authority)
        context.verify_mode = ssl.CERT_REQUIRED
        thread = self._running.enter_context(contextlib.closing(LoopThread("egress")))

        def accepted(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            thread.spawn(_serve(reader, writer))

        server = thread.run(asyncio.start_server(accepted, HOST, 0, ssl=context))
        self._running.callback(thread.call, server.close)
        self._write_config(server.sockets[0].getsockname()[1])
        self._is_open = True

    def _write_config(self, port: int) -> None:
        tls = self._credentials.egress
        files = {"caBundle": tls.cacert, "clientCert": tls.cert, "clientKey": tls.key}
        transport = {"tcp": {"url": f"https://{HOST}:{port}", "tlsConfig": files}}
        connection = {"proxyProtocol": "HTTPConnect", "transport": transport}
        config = {
            "apiVersion": "apiserver.k8s.io/v1beta1",
            "kind": "EgressSelectorConfiguration",
            # "etcd" egress needs no proxy, since we choose those addresses ourselves.
            "egressSelections": [
                {"name": name, "connection": connection} for name in ("cluster", "controlplane")
            ],
        }
        self._config.write_text(json.dumps(config, indent=2) + "\n")

    def close(self) -> None:
        self._running.close()
        self._is_open = False


async def _serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer one CONNECT. kube-apiserver quotes the status line in the request's error."""
    errors = (OSError, EOFError, ValueError, IndexError, asyncio.LimitOverrunError)
    with contextlib.suppress(*errors), contextlib.ExitStack() as stack:
        stack.callback(writer.transport.abort)
        target = urlsplit("//" + (await reader.readuntil(b"\r\n\r\n")).decode().split()[1])
        status = f"403 {_REFUSAL}"
        for address in _own_addresses(target.hostname or ""):
            try:
                far_reader, far_writer = await asyncio.open_connection(address, target.port)
            except OSError as error:
                refused = isinstance(error, ConnectionRefusedError)
                status = f"502 {'connection refused' if refused else error}"
                continue
            stack.callback(far_writer.transport.abort)
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))
            return
        writer.write(f"HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n".encode())
        await reader.read(1)  # wait for the caller to read the status and close


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while chunk := await reader.read(_CHUNK_BYTES):
            writer.write(chunk)
            await writer.drain()
    if not writer.is_closing():  # asyncio cannot abort a TLS connection that was closed twice
        writer.close()


def _own_addresses(host: str) -> list[str]:
    """Return the IP addresses of `host` if it is this machine, and otherwise []."""
    if host.removesuffix(".").rpartition(".")[2] == "localhost":
        return ["::1", HOST]
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return []
    is_own = address.is_loopback or address.is_unspecified or _is_interface_address(host)
    return [host] if is_own else []


def _is_interface_address(address: str) -> bool:
    """Return whether a local interface has this address. The check sends no packet."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with (
        contextlib.suppress(OSError),
        socket.socket(family, socket.SOCK_DGRAM) as bound,
        socket.socket(family, socket.SOCK_DGRAM) as routed,
    ):
        bound.bind((address, 0))
        routed.connect(bound.getsockname())  # with ip_nonlocal_bind, any address can be bound
        return bool(routed.getsockname()[0] == bound.getsockname()[0])
    return False
