"""A resumed session passes the same checks as a new one."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.cluster.processes.launch import START_S, free_ports, wait_until
from kvstore.server.client_port.exchange import Exchange
from kvstore.server.client_port.listener import Listener
from kvstore.server.client_port.site import Site
from kvstore.server.peer.transport import PeerTransport
from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.server.sockets import SocketOptions, listen_tcp
from kvstore.tls import trust
from kvstore.tls.contexts import ServerTls
from kvstore.tls.settings import TlsSettings
from tests.tls.authority import Certificates
from tests.tls.forge import Cert, bundle
from tests.tls.handshakes import showing
from tests.tls.oddities import ROOT, ca, leaf, nonstandard, root

SOON = datetime.now(UTC) + timedelta(hours=12)
BRIEF_ROOT = root(until=SOON)
EXPIRING = {
    "leaf": leaf(until=SOON),
    "nonstandard leaf": nonstandard(leaf(until=SOON)),
    "intermediate": leaf(issuer=ca(until=SOON)),
    "root": leaf(issuer=BRIEF_ROOT),
}


class Port:
    """A client or peer port in this process. A metrics port is built like a client port."""

    def __init__(self, runner: asyncio.Runner, number: int) -> None:
        self._runner = runner
        self._number = number

    def ask(
        self, client: ssl.SSLContext, session: ssl.SSLSession | None = None
    ) -> tuple[str, ssl.SSLSession | None]:
        """Return "new", "resumed" or "refused", and the session."""
        return self._runner.run(asyncio.to_thread(self._ask, client, session))

    def _ask(
        self, client: ssl.SSLContext, session: ssl.SSLSession | None
    ) -> tuple[str, ssl.SSLSession | None]:
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            socket.create_connection(("127.0.0.1", self._number), START_S) as plain,
            client.wrap_socket(plain, session=session) as secured,
        ):
            secured.sendall(b"GET /none HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            if secured.recv(4096).startswith(b"HTTP/1.1"):
                found = "resumed" if secured.session_reused else "new", secured.session
                while secured.recv(4096):  # OpenSSL keeps only sessions that end cleanly
                    pass
                return found
        return "refused", None


async def _not_found(exchange: Exchange) -> None:
    await exchange.send_response(404, [], b"")


@contextlib.contextmanager
def serving(side: str, tls: TlsSettings) -> Iterator[Port]:
    async def start(stack: contextlib.AsyncExitStack) -> int:
        if side == "peer":
            [number] = free_ports(1)
            member = PeerTransport(0xC1, 1, tls=replace(tls, peer=True))
            stack.push_async_callback(member.close)
            await member.listen([f"https://127.0.0.1:{number}"])
            return number
        bound = listen_tcp("127.0.0.1", 0, SocketOptions())
        coalescer = WriteCoalescer(asyncio.get_running_loop(), None)
        listener = Listener(Site(_not_found), bound, coalescer, tls=ServerTls(tls))
        await listener.start()
        stack.push_async_callback(listener.stop, 0)
        return listener.port

    with asyncio.Runner() as runner:
        stack = contextlib.AsyncExitStack()
        try:
            yield Port(runner, runner.run(start(stack)))
        finally:
            runner.run(stack.aclose())


def trusting(directory: Path) -> TlsSettings:
    cert, key = leaf().pair(directory)
    roots = bundle(directory, ROOT, BRIEF_ROOT)
    return TlsSettings(cert_file=cert, key_file=key, trusted_ca_file=roots)


def with_tls_1_2(pair: tuple[str, str]) -> ssl.SSLContext:
    client = showing(pair)
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    return client


@pytest.mark.parametrize("side", ["client", "peer"])
@pytest.mark.parametrize("certificate", EXPIRING.values(), ids=list(EXPIRING))
def test_a_session_is_resumed_only_until_a_certificate_expires(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, side: str, certificate: Cert
) -> None:
    client = with_tls_1_2(certificate.pair(tmp_path))
    with serving(side, trusting(tmp_path)) as port:
        _, session = port.ask(client)
        assert port.ask(client, session)[0] == "resumed"
        later = SimpleNamespace(now=lambda _: SOON + timedelta(seconds=1))
        monkeypatch.setattr(trust, "datetime", later)
        assert port.ask(client, session)[0] == "refused"
        client.load_cert_chain(*leaf().pair(tmp_path))
        # The server forgets the refused session, so a renewed client is not stuck with it.
        wait_until(lambda: port.ask(client, session)[0] == "new", START_S, "a full handshake")


@pytest.mark.parametrize("side", ["client", "peer"])
@pytest.mark.parametrize("change", ["revoked", "CA revoked", "CA replaced"])
def test_a_session_is_not_resumed_after_its_certificate_has_lost_trust(
    certificates: Certificates, side: str, change: str
) -> None:
    tls = certificates.settings(trusted_ca_file=certificates.ca, crl_file=certificates.revoke())
    client = showing(certificates.pair("alice"))
    client.load_verify_locations(certificates.ca)  # so that it sends the CA too
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    with serving(side, tls) as port:
        _, session = port.ask(client)
        assert port.ask(client, session)[0] == "resumed"
        if change == "CA replaced":
            Path(bundle(certificates.directory, ROOT)).replace(certificates.ca)
        else:
            certificates.revoke("alice" if change == "revoked" else "ca")
        assert port.ask(client, session)[0] == "refused"


@pytest.mark.parametrize("side", ["client", "peer"])
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_no_session_ticket_is_issued(tmp_path: Path, side: str, version: ssl.TLSVersion) -> None:
    with serving(side, trusting(tmp_path)) as port:
        for certificate in (leaf(), nonstandard(leaf())):
            client = showing(certificate.pair(tmp_path))
            client.maximum_version = version
            outcome, session = port.ask(client)
            assert outcome == "new"
            assert session is not None and not session.has_ticket
