"""Certificates that expire soon: in the log, and in the metrics."""

import logging
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from kvstore.server.config.config import Config
from kvstore.server.observability.expiry import certificate_files, seconds_left, warn_of_expiry
from kvstore.tls.certificates import EXPIRES_SOON, PEER_USAGE, YEAR, Authority, own_certificate
from kvstore.tls.contexts import ServerTls
from kvstore.tls.settings import TlsSettings
from tests.harness.cluster import Cluster
from tests.harness.prometheus import scrape

HOUR = timedelta(hours=1)


def issue(path: Path, ends_in: timedelta) -> Path:
    """Write a certificate of one year that began long enough ago."""
    begun = datetime.now(UTC) + ends_in - YEAR
    authority = Authority.create("test", begun)
    pair = authority.issue("server", ["127.0.0.1"], PEER_USAGE, begun, years=1)
    pair.write(path, path.with_suffix(".key"))
    return path


def test_certificates_that_expire_soon_are_named(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    files = {
        "cert-file": issue(tmp_path / "lasts.pem", EXPIRES_SOON + HOUR),
        "peer-cert-file": issue(tmp_path / "soon.pem", EXPIRES_SOON - HOUR),
        "peer-trusted-ca-file": issue(tmp_path / "ended.pem", -HOUR),
    }
    with caplog.at_level(logging.WARNING):
        warn_of_expiry(files)
    found = [(vars(line)["flag"], vars(line)["days-left"], line.message) for line in caplog.records]
    assert [(flag, days) for flag, days, _ in found] == [
        ("peer-cert-file", 29),
        ("peer-trusted-ca-file", -1),
    ]
    assert "expires soon" in found[0][2]
    assert "has expired" in found[1][2]


def test_a_renewed_certificate_is_noticed(tmp_path: Path) -> None:
    path = issue(tmp_path / "cert.pem", HOUR)
    files = {"cert-file": path, "client-cert-file": tmp_path / "missing.pem"}
    assert 0 < seconds_left(files)["cert-file"] <= HOUR.total_seconds()
    issue(path, 90 * 24 * HOUR)
    assert seconds_left(files)["cert-file"] > EXPIRES_SOON.total_seconds()
    path.write_text("half written")
    assert seconds_left(files) == {}


def test_the_earliest_certificate_of_a_file_counts(tmp_path: Path) -> None:
    lasting = issue(tmp_path / "a.pem", 100 * HOUR).read_bytes()
    path = issue(tmp_path / "b.pem", HOUR)
    path.write_bytes(lasting + path.read_bytes())
    assert 0 < seconds_left({"ca": path})["ca"] <= HOUR.total_seconds()


def test_a_ca_does_not_count_beside_its_renewal(tmp_path: Path) -> None:
    now = datetime.now(UTC)
    old = Authority.create("ca", now - 11 * YEAR).pair
    key, name = load_pem_private_key(old.key, None), x509.Name.from_rfc4514_string("CN=ca")
    assert isinstance(key, EllipticCurvePrivateKey)
    renewal = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now + YEAR)
    path = tmp_path / "ca.pem"
    path.write_bytes(renewal.sign(key, SHA256()).public_bytes(Encoding.PEM) + old.certificate)
    assert seconds_left({"ca": path})["ca"] > EXPIRES_SOON.total_seconds()


def test_a_renewal_counts_only_once_it_can_be_loaded(tmp_path: Path) -> None:
    path, key = issue(tmp_path / "cert.pem", HOUR), tmp_path / "cert.key"
    serving = ServerTls(TlsSettings(cert_file=str(path), key_file=str(key)))
    issue(tmp_path / "new.pem", YEAR).replace(path)
    assert seconds_left({"cert": path})["cert"] <= HOUR.total_seconds()
    (tmp_path / "new.key").replace(key)
    assert seconds_left({"cert": path})["cert"] > EXPIRES_SOON.total_seconds()
    assert serving.context()


def test_all_certificates_of_a_member_are_watched(tmp_path: Path) -> None:
    peer = TlsSettings(peer=True, auto=True)
    client = TlsSettings(cert_file="c", key_file="k", client_cert_file="o", trusted_ca_file="a")
    config = Config(data_dir=str(tmp_path), client_tls=client, peer_tls=peer)
    made, _ = own_certificate(tmp_path.joinpath(*peer.auto_directory), ["localhost"], 1)
    assert certificate_files(config) == {
        "cert-file": Path("c"),
        "client-cert-file": Path("o"),
        "trusted-ca-file": Path("a"),
        "peer-auto-tls": made,
    }
    assert certificate_files(Config()) == {}


@pytest.mark.medium
def test_a_member_warns_at_start_and_tells_how_long_each_certificate_lasts(tmp_path: Path) -> None:
    cert = issue(tmp_path / "cert.pem", EXPIRES_SOON - HOUR)
    flags = [
        f"--peer-cert-file={cert}",
        f"--peer-key-file={cert.with_suffix('.key')}",
        f"--peer-trusted-ca-file={cert}",
    ]
    with Cluster(1, tmp_path / "cluster", flags=flags) as cluster:
        cluster.start()
        metrics, log = scrape(cluster.members[0].endpoint), cluster.members[0].log_path.read_text()
    name = "kvstore_tls_certificate_expires_in_seconds"
    assert metrics.label_values(name, "certificate") == {"peer-cert-file", "peer-trusted-ca-file"}
    assert 0 < metrics.sum(name, certificate="peer-cert-file") < EXPIRES_SOON.total_seconds()
    assert log.count("a certificate expires soon: renew it") == 2
    assert "port open on" not in log, "only this machine reaches it"
