"""Certificates get etcd's verdict, from clients and from servers. `ETCD_BIN` names another etcd."""

import contextlib
import re
import shutil
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.processes.launch import START_S, free_ports, wait_until
from kvstore.tls import der
from kvstore.tls.chain import verify_chain
from kvstore.tls.contexts import ClientTls, ServerTls, TlsError
from kvstore.tls.settings import TlsSettings
from kvstore.tls.trust import MAX_CHAIN_BYTES, MAX_CHAIN_LENGTH
from kvstore.tls.verify import Refused, check_revoked, identify
from tests.harness.etcd_programs import etcd_binary
from tests.harness.sampling import rest_long
from tests.tls import kinds
from tests.tls.handshakes import connect, showing, verdict, verdicts_on
from tests.tls.kinds import ACCEPTED, PLAIN, RECIPE, REFUSED, STRICTER, Kind, Maker, ca, leaf

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(not shutil.which("openssl"), reason="there is no openssl"),
]
SHORT_CASES = 3
"""Each case runs openssl several times. `test_oddities` tries hundreds of chains without it."""


@pytest.fixture(scope="module")
def maker(tmp_path_factory: pytest.TempPathFactory) -> Maker:
    return Maker(tmp_path_factory.mktemp("kinds"))


def trusting(maker: Maker, *trusted: Kind, own: Kind = PLAIN) -> TlsSettings:
    cert, key = maker.pair(own)
    return TlsSettings(cert_file=cert, key_file=key, trusted_ca_file=maker.trusted(*trusted))


def verdicts(maker: Maker, kind: Kind, *, with_root: bool = False) -> list[str]:
    return verdicts_on(maker.pair(kind, with_root=with_root), trusting(maker, kind))


def encoded(maker: Maker, kind: Kind) -> list[bytes]:
    return [ssl.PEM_cert_to_DER_cert(Path(maker.certificate(s)).read_text()) for s in kind.chain]


@pytest.mark.parametrize("name", rest_long(ACCEPTED, after=SHORT_CASES))
def test_what_etcd_accepts_is_accepted(maker: Maker, name: str) -> None:
    kind = ACCEPTED[name]
    assert verdicts(maker, kind) == [""] * 4
    member = trusting(maker, kind, own=kind)
    assert verdict(ServerTls(member).context(), ClientTls(member).context()) == ""


@pytest.mark.parametrize("name", rest_long([*REFUSED, *STRICTER], after=SHORT_CASES))
def test_an_invalid_or_weak_certificate_is_refused_with_its_cause(maker: Maker, name: str) -> None:
    kind, why = (REFUSED | STRICTER)[name]
    for found in verdicts(maker, kind) + verdicts(maker, kind, with_root=True):
        assert re.search(why, found)


@pytest.mark.parametrize("program", ["etcd", "kvstore"])
@pytest.mark.long
def test_real_servers_agree_with_the_lists(maker: Maker, program: str, tmp_path: Path) -> None:
    cases = ACCEPTED | {name: kind for name, (kind, _) in REFUSED.items()}
    tls, (port, peer_port) = trusting(maker, *cases.values()), free_ports(2)
    etcd = etcd_binary("etcd")
    command = [
        *([etcd] if program == "etcd" else [sys.executable, "-m", "kvstore", "server"]),
        f"--data-dir={tmp_path / 'data'}",
        f"--listen-client-urls=https://127.0.0.1:{port}",
        f"--advertise-client-urls=https://127.0.0.1:{port}",
        f"--listen-peer-urls=http://127.0.0.1:{peer_port}",
        f"--cert-file={tls.cert_file}",
        f"--key-file={tls.key_file}",
        f"--trusted-ca-file={tls.trusted_ca_file}",
        "--client-cert-auth",
    ]

    def served(kind: Kind) -> bool:
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            socket.create_connection(("127.0.0.1", port), START_S) as plain,
            showing(maker.pair(kind)).wrap_socket(plain) as secured,
        ):
            secured.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return secured.recv(100).startswith(b"HTTP/1.1 200")
        return False

    with (tmp_path / "log").open("w") as log, subprocess.Popen(command, stderr=log) as server:
        try:
            # Before that, the start may reset a connection, and `wrap_socket` then leaks it.
            wait_until(lambda: "serving client" in Path(log.name).read_text(), START_S, "it serves")
            wait_until(lambda: served(PLAIN), START_S, "the server answers")
            assert {name for name, kind in cases.items() if served(kind)} == set(ACCEPTED)
        finally:
            server.kill()
    logged = (tmp_path / "log").read_text()
    assert "rejected connection" in logged
    assert "Traceback" not in logged


def test_extended_key_usage_still_separates_clients_from_servers(maker: Maker) -> None:
    for usage, refused in (("clientAuth", [False, True]), ("serverAuth", [True, False])):
        found = verdicts(maker, leaf(f"extendedKeyUsage={usage}\n").nonstandard())
        assert [bool(each) for each in found] == refused * 2


@pytest.mark.parametrize(
    ("name", "host", "valid"),
    [
        ("DNS:*.etcd", "m0.etcd", True),
        ("DNS:*.a.test", "m_0.a.test", True),
        ("DNS:db.test", "DB.test.", True),
        ("IP:::1", "::1", True),
        ("DNS:*.etcd", "a.m0.etcd", False),
        ("DNS:*.etcd", "etcd", False),
        ("DNS:*", "db", False),
        ("DNS:m*.a.test", "m0.a.test", False),
        ("DNS:db.test.", "db.test", False),
        ("DNS:127.0.0.2", "127.0.0.2", False),
        ("IP:::1", "app", False),
    ],
)
def test_a_server_must_have_the_dialed_name(
    maker: Maker, name: str, host: str, valid: bool
) -> None:
    dialing, kind = ClientTls(trusting(maker, PLAIN)).context(), leaf(names=f",{name}")
    for each in (kind, kind.nonstandard()):
        found = verdict(showing(maker.pair(each), server=True), dialing, host)
        assert found == "" if valid else found.endswith(f", not {host}")


def test_a_chain_too_large_to_inspect_early_is_still_verified(maker: Maker) -> None:
    """MAX_CHAIN_BYTES. A joining member uses a blocking socket."""
    large = leaf(f"1.2.3=DER:{'00' * MAX_CHAIN_BYTES}\n")
    assert verdicts(maker, large) == [""] * 4
    assert all(verdicts(maker, replace(large, trusted=(ca("stranger"),))))
    server = showing(maker.pair(large), server=True)
    dialing = ClientTls(trusting(maker, large)).context()
    assert verdict(server, dialing, "other").endswith("not other")
    near, far = socket.socketpair()
    with ThreadPoolExecutor() as pool, near:
        pool.submit(lambda: server.wrap_socket(far, server_side=True).close())
        with pytest.raises(ssl.SSLCertVerificationError, match="not other"):
            dialing.wrap_socket(near, server_hostname="other")


def test_certificates_that_all_name_each_other_end_the_search(maker: Maker) -> None:
    """MAX_CANDIDATES: these form more than a trillion paths."""
    loop = [ca("loop", options=f"-days {days}") for days in range(1, MAX_CHAIN_LENGTH)]
    first = leaf("", loop[0]).leaf
    client = showing((maker.bundle(first, *loop), maker.key(first)))
    assert "unknown authority" in verdict(ServerTls(trusting(maker, PLAIN)).context(), client)


def test_an_accepted_certificate_leaves_no_trust_behind(maker: Maker) -> None:
    middle = ca("middle", kinds.HERE, kinds.ROOT)
    tls, client = trusting(maker, PLAIN), showing(maker.pair(Kind(middle)))
    server, below = ServerTls(tls), leaf("", middle).leaf
    assert verdict(server.context(), client) == ""
    without_chain = showing((maker.certificate(below), maker.key(below)))
    assert "unknown authority" in verdict(server.context(), without_chain)
    shutil.copy(maker.trusted(RECIPE), tls.trusted_ca_file)
    assert "unknown authority" in verdict(server.context(), client)


def test_a_certificate_is_not_valid_before_its_time(maker: Maker) -> None:
    own, root = map(der.parse, encoded(maker, RECIPE))
    yesterday = datetime.now(UTC) - timedelta(days=1)
    with pytest.raises(Refused, match="not yet valid"):
        verify_chain([own], {root.subject: [root]}, der.CLIENT_AUTH, yesterday)


@given(position=st.integers(0, 2000), change=st.integers(1, 255))
def test_a_damaged_certificate_is_never_valid(maker: Maker, position: int, change: int) -> None:
    own, issuer = encoded(maker, RECIPE)
    damaged, root = bytearray(own), der.parse(issuer)
    damaged[position % len(own)] ^= change
    with contextlib.suppress(Refused):
        identify(bytes(damaged))
    anchors, now = {root.subject: [root]}, datetime.now(UTC)
    with pytest.raises((Refused, ValueError)):
        verify_chain([der.parse(bytes(damaged))], anchors, der.CLIENT_AUTH, now)


@pytest.mark.parametrize("strings", ["utf8only", "default", "pkix"])
def test_the_last_common_name_is_read_in_any_encoding(maker: Maker, strings: str) -> None:
    kind = leaf(subject="/CN=root/CN=jürgen", strings=strings)
    assert identify(encoded(maker, kind)[0]).common_name == "jürgen"


def test_a_negative_serial_can_be_revoked(maker: Maker) -> None:
    with pytest.raises(Refused, match="serial 05 revoked"):
        check_revoked(encoded(maker, leaf(options="-set_serial -5")), frozenset({-5}))


def test_a_member_with_a_nonstandard_certificate_verifies_standard_ones(maker: Maker) -> None:
    ours = trusting(maker, PLAIN, RECIPE, own=RECIPE)
    for kind, refused in ((PLAIN, False), (REFUSED["unknown CA"][0], True)):
        pair = maker.pair(kind)
        assert bool(verdict(ServerTls(ours).context(), showing(pair))) is refused
        assert bool(verdict(showing(pair, server=True), ClientTls(ours).context())) is refused


def test_a_server_warns_of_a_certificate_that_some_clients_refuse(
    maker: Maker, caplog: pytest.LogCaptureFixture
) -> None:
    ServerTls(trusting(maker, PLAIN))
    assert not caplog.text
    ServerTls(trusting(maker, PLAIN, own=RECIPE))
    assert "--cert-file lacks the key usage digitalSignature" in caplog.text


def test_a_weak_certificate_of_the_server_stops_it_with_the_remedy(maker: Maker) -> None:
    kind, why = STRICTER["RSA-1024"]
    with pytest.raises(TlsError, match=f"^--cert-file .*{why}"):
        ServerTls(trusting(maker, kind, own=kind))


@pytest.mark.parametrize("kind", [PLAIN, RECIPE])
def test_records_after_the_handshake_run_no_callback(maker: Maker, kind: Kind) -> None:
    tls = trusting(maker, kind, own=kind)
    accepted, dialed = connect(ServerTls(tls).context(), ClientTls(tls).context())
    called: set[str] = set()
    sys.setprofile(lambda frame, *_: called.add(frame.f_code.co_name))
    try:
        dialed.write(b"hello")
        accepted.read()
    finally:
        sys.setprofile(None)
    assert "read" in called
    assert "_on_message" not in called
