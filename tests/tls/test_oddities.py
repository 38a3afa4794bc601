"""Odd chains get etcd's verdict in both directions, or the manual says that they do not."""

import contextlib
import re
import socket
import ssl
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import START_S, free_ports, wait_until
from kvstore.tls import trust
from kvstore.tls.contexts import ClientTls, ServerTls, peer_chain
from kvstore.tls.settings import TlsSettings
from kvstore.tls.verify import Refused, check_revoked
from tests.harness.etcd_programs import etcd_binary
from tests.harness.sampling import rest_long
from tests.tls import oddities
from tests.tls.forge import Cert, bundle, encoded
from tests.tls.handshakes import connect, showing, verdict, verdicts_on
from tests.tls.oddities import ACCEPTED, ADMITTED, REFUSED, ROOT, STRICTER, leaf

NOT_IN_GO = "ECDHE-ECDSA-AES256-SHA384"
ELSEWHERE = Cert("app", ROOT, (oddities.names("IP:10.1.2.3"),))


def trusting(directory: Path, *certificates: Cert) -> TlsSettings:
    cert, key = leaf().pair(directory)
    roots = bundle(directory, *{each.chain[-1] for each in certificates})
    return TlsSettings(cert_file=cert, key_file=key, trusted_ca_file=roots)


class Member:
    """Both ends of a member that trusts the roots of all the lists."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        refused = (certificate for certificate, _ in REFUSED.values())
        tls = trusting(directory, *ACCEPTED.values(), *refused)
        self.server, self._client = ServerTls(tls), ClientTls(tls)

    def verdicts(self, certificate: Cert) -> list[str]:
        """Return the verdicts on a client and on a server."""
        pair = certificate.pair(self._directory)
        return [
            verdict(self.server.context(), showing(pair)),
            verdict(showing(pair, server=True), self._client.context()),
        ]


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Member:
    return Member(tmp_path_factory.mktemp("oddities"))


def with_other_cipher(directory: Path) -> ssl.SSLContext:
    client = showing(leaf().pair(directory))
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    client.set_ciphers(NOT_IN_GO)
    return client


@pytest.mark.parametrize("name", rest_long(ACCEPTED, after=20))
def test_an_odd_chain_that_etcd_accepts_is_accepted(member: Member, name: str) -> None:
    assert member.verdicts(ACCEPTED[name]) == ["", ""]


@pytest.mark.parametrize("name", rest_long(REFUSED, after=20))
def test_an_odd_chain_that_etcd_refuses_fails_both_handshakes(member: Member, name: str) -> None:
    assert all(member.verdicts(REFUSED[name][0]))


@pytest.mark.parametrize("name", REFUSED)
def test_an_odd_chain_that_etcd_refuses_is_refused_with_its_cause(
    member: Member, name: str
) -> None:
    certificate, why = REFUSED[name]
    sent = [encoded(each) for each in (*certificate.chain[:-1], *certificate.extra)]
    with pytest.raises(Refused, match=why):
        member.server.context().trust.check(sent, None)


@pytest.mark.parametrize("name", STRICTER)
def test_a_name_constraint_holds_if_either_verifier_says_so(member: Member, name: str) -> None:
    for found in member.verdicts(STRICTER[name]):
        assert re.search("not authorized to sign for this name|directory name constraints", found)


def test_what_the_manual_lists_as_admitted_is_admitted(member: Member, tmp_path: Path) -> None:
    """An unreadable CRL is in `test_contexts`. Metrics and client ports have the same settings."""
    for certificate in ADMITTED.values():
        assert member.verdicts(certificate) == ["", ""]
    assert verdict(member.server.context(), with_other_cipher(tmp_path)) == ""
    accepted, _ = connect(member.server.context(), showing(ELSEWHERE.pair(tmp_path)))
    member.server.check(peer_chain(accepted), "127.0.0.1")


def test_constraints_hold_on_a_python_without_the_message_callback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trust, "_CALLBACK", None)
    ours = trusting(tmp_path, ROOT)
    assert verdicts_on(leaf().pair(tmp_path), ours) == [""] * 4
    for found in verdicts_on(oddities.NO_POLICY.pair(tmp_path), ours):
        assert "invalid policies" in found


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_without_a_trusted_file_the_roots_of_the_machine_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    folder = tmp_path / "roots"
    folder.mkdir()
    file = Path(bundle(tmp_path, ROOT)).rename(folder / "a4fc3018.0")  # the hash of its subject
    monkeypatch.setenv(variable, str(file if variable == "SSL_CERT_FILE" else folder))
    ours = replace(trusting(tmp_path), trusted_ca_file="", client_cert_auth=True)
    assert verdicts_on(leaf().pair(tmp_path), ours) == [""] * 4
    assert all(verdicts_on(oddities.WILDCARD.pair(tmp_path), ours))


def test_a_revoked_serial_matches_with_either_sign_as_in_etcd() -> None:
    with pytest.raises(Refused, match="serial 05 revoked"):
        check_revoked([encoded(leaf(serial=-5))], frozenset({5}))


@pytest.mark.long
def test_etcd_agrees_with_the_lists(tmp_path: Path) -> None:
    etcd = etcd_binary("etcd")
    version = subprocess.run([etcd, "--version"], capture_output=True, text=True).stdout
    refused = ADMITTED | {name: certificate for name, (certificate, _) in REFUSED.items()}
    if "go1.26" not in version:
        pytest.skip("opt-in: set ETCD_BIN to an etcd built with Go 1.26, whose verdicts these are")
    cases = ACCEPTED | STRICTER | refused
    tls, (port, peer_port, metrics_port) = trusting(tmp_path, *cases.values()), free_ports(3)
    command = [
        etcd,
        f"--data-dir={tmp_path / 'data'}",
        f"--listen-client-urls=https://127.0.0.1:{port}",
        f"--advertise-client-urls=https://127.0.0.1:{port}",
        f"--listen-peer-urls=http://127.0.0.1:{peer_port}",
        f"--listen-metrics-urls=https://127.0.0.1:{metrics_port}",
        f"--cert-file={tls.cert_file}",
        f"--key-file={tls.key_file}",
        f"--trusted-ca-file={tls.trusted_ca_file}",
    ]

    def served(client: Cert | ssl.SSLContext, port: int = port) -> bool:
        context = showing(client.pair(tmp_path)) if isinstance(client, Cert) else client
        with (
            contextlib.suppress(ssl.SSLError, ConnectionError),
            socket.create_connection(("127.0.0.1", port), START_S) as plain,
            context.wrap_socket(plain) as secured,
        ):
            secured.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n")
            return secured.recv(100).startswith(b"HTTP/1.1 200")
        return False

    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: served(leaf()) and served(leaf(), metrics_port), START_S, "etcd")
            assert {name for name, each in cases.items() if not served(each)} == set(refused)
            assert not served(with_other_cipher(tmp_path))
            assert served(ELSEWHERE) and not served(ELSEWHERE, metrics_port)
        finally:
            server.kill()
