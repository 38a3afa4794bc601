"""A member sends nothing to a peer that it must refuse, whichever way it dials."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.cluster.processes.launch import START_S
from kvstore.server.bootstrap import join
from kvstore.server.peer.transport import PeerTransport
from kvstore.tls.certificates import PEER_USAGE, Authority
from kvstore.tls.contexts import with_own_certificate
from kvstore.tls.settings import TlsSettings
from tests.tls.authority import Certificates
from tests.tls.forge import Cert, bundle
from tests.tls.handshakes import showing
from tests.tls.oddities import LARGE, NO_POLICY, ROOT, leaf, nonstandard

Dial = Callable[[str, TlsSettings, Callable[[], object]], None]
"""(URL, settings, function that blocks until the peer has seen a connection)."""

MEMBER = leaf(owner="member", name="DNS:*.db.test")
STRANGER = leaf(owner="shop", name="DNS:shop.test")


def stream(url: str, tls: TlsSettings, wait: Callable[[], object]) -> None:
    """Probes and calls use this connection. Snapshots and dial-backs are opened like it."""

    async def scenario() -> None:
        member = PeerTransport(0xC1, 1, tls=tls)
        member.set_peers({2: (url,)})
        try:
            await asyncio.to_thread(wait)
        finally:
            await member.close()

    asyncio.run(scenario())


def joining(url: str, tls: TlsSettings, wait: Callable[[], object]) -> None:
    assert join.fetch([url], START_S, tls) is None


def talks(dial: Dial, tls: TlsSettings, peer: Cert, directory: Path) -> bool:
    """Return whether a member sends anything after the handshake."""
    context = showing(peer.pair(directory), server=True)

    def hear() -> bool:
        plain, _ = listener.accept()
        plain.settimeout(START_S)
        with (
            plain,
            contextlib.suppress(ssl.SSLError, ConnectionError),
            context.wrap_socket(plain, server_side=True) as secured,
        ):
            return bool(secured.recv(1))
        return False

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(START_S)
        heard = pool.submit(hear)
        dial(f"https://127.0.0.1:{listener.getsockname()[1]}", tls, heard.result)
        return heard.result()


@pytest.fixture
def tls(tmp_path: Path) -> TlsSettings:
    cert, key = MEMBER.pair(tmp_path)
    roots = bundle(tmp_path, ROOT)
    return TlsSettings(cert_file=cert, key_file=key, trusted_ca_file=roots, peer=True)


@pytest.mark.parametrize("dial", [stream, joining])
@pytest.mark.parametrize(
    "allowed",
    [{"allowed_cns": ("other", "member")}, {"allowed_hostnames": ("other", "a.db.test")}],
    ids=["common name", "host name"],
)
def test_a_dialed_peer_needs_an_allowed_name(
    tls: TlsSettings, tmp_path: Path, dial: Dial, allowed: dict[str, tuple[str, ...]]
) -> None:
    assert talks(dial, tls, STRANGER, tmp_path)
    strict = replace(tls, **allowed)
    for form in (replace, nonstandard, lambda each: replace(each, extra=LARGE)):
        assert talks(dial, strict, form(MEMBER), tmp_path)
        assert not talks(dial, strict, form(STRANGER), tmp_path)


@pytest.mark.parametrize("dial", [stream, joining])
def test_a_dialed_peer_needs_a_valid_chain(tls: TlsSettings, tmp_path: Path, dial: Dial) -> None:
    for peer in (NO_POLICY, leaf(until=datetime.now(UTC) - timedelta(minutes=1))):
        assert not talks(dial, tls, peer, tmp_path)


@pytest.mark.parametrize("dial", [stream, joining])
def test_a_revoked_peer_is_not_dialed(tmp_path: Path, dial: Dial) -> None:
    made = Certificates(tmp_path, Authority.create("ca", datetime.now(UTC)))
    made.authority.pair.write(*map(Path, made.pair("ca")))
    pairs = {
        name: made.issue(name, ["127.0.0.1"], PEER_USAGE) for name in ("server", "good", "revoked")
    }
    tls = made.settings(trusted_ca_file=made.ca, crl_file=made.revoke("revoked"), peer=True)
    for name in ("good", "revoked"):
        peer = SimpleNamespace(pair=lambda _, name=name: pairs[name])
        assert talks(dial, tls, peer, tmp_path) is (name == "good")


@pytest.mark.parametrize("dial", [stream, joining])
def test_allowed_names_do_not_apply_without_a_given_certificate_as_in_etcd(
    tls: TlsSettings, tmp_path: Path, dial: Dial
) -> None:
    bare = replace(tls, cert_file="", key_file="", allowed_cns=("member",))
    assert talks(dial, bare, STRANGER, tmp_path)
    auto = replace(bare, auto=True)
    if dial is stream:
        auto = with_own_certificate(auto, tmp_path / "auto", ["127.0.0.1"])
    assert talks(dial, auto, STRANGER, tmp_path)
