"""TLS files that change on disk while a client runs."""

import os
from dataclasses import astuple, replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kvstore.client import PermissionDenied, Tls, Unavailable
from kvstore.client.credentials import TlsFiles
from kvstore.cluster.credentials.security import Certificates
from kvstore.testing import Cluster, User
from kvstore.tls.certificates import CLIENT_USAGE, Authority
from tests.client.peers import WAIT_S, eventually


def issue(authority, name, tls):
    authority.issue(name, (), CLIENT_USAGE, datetime.now(UTC), years=1).write(
        *map(Path, astuple(tls)[1:])
    )


@pytest.fixture
def authority():
    return Authority.create("authority", datetime.now(UTC))


@pytest.fixture
def files(authority, tmp_path):
    tls = Tls(*(str(tmp_path / name) for name in ("ca.crt", "app.crt", "app.key")))
    Path(tls.cacert).write_bytes(authority.pair.certificate)
    issue(authority, "app", tls)
    return tls


@pytest.mark.medium
def test_a_watch_resumes_after_the_authority_and_all_certificates_changed(connect, etcd_with_tls):
    cluster = etcd_with_tls
    client = connect(cluster.client_urls, tls=cluster.tls)
    events = client.events("k")
    cluster.kill()
    renewed = Certificates(Path(cluster.tls.cacert).parent, mutual=True)
    renewed.issue_to_member(cluster.members[0].name, "127.0.0.1")
    cluster.start(wait=False)
    eventually(lambda: events.connected and connects(client))
    client.put("k", "renewed")
    assert events.poll(WAIT_S).value == "renewed"


def connects(client):
    try:
        return client.status()
    except Unavailable:
        return None


@pytest.fixture
def etcd_with_tls(tmp_path):
    with Cluster(1, tmp_path, tls="mutual", links=False) as cluster:
        cluster.start()
        yield cluster


@pytest.mark.medium
@pytest.mark.etcd(tls="mutual", users={"old": User("pw"), "new": "pw"}, links=False)
def test_an_idle_client_takes_up_a_new_certificate(shared_etcd, connect, files, monkeypatch):
    for module in ("connection", "dialer"):
        monkeypatch.setattr(f"kvstore.client.{module}.FRESH_S", 0)
    authority = shared_etcd.layout.certificates.authority
    issue(authority, "old", files)
    client = connect(shared_etcd.client_urls, tls=replace(files, cacert=shared_etcd.tls.cacert))
    with pytest.raises(PermissionDenied):
        client.get("k")
    issue(authority, "new", files)
    assert client.get("k").count == 0


@pytest.mark.parametrize("state", ["deleted", "empty", "cut short", "the old key"])
def test_a_renewal_counts_only_once_it_is_complete(authority, files, state, caplog):
    loaded, key = TlsFiles(files), Path(files.key)
    before, old_key = loaded.credentials(), key.read_bytes()
    issue(authority, "app", files)
    new_key = key.read_bytes()
    key.write_bytes({"cut short": new_key[:80], "the old key": old_key}.get(state, b""))
    if state == "deleted":
        key.unlink()
    assert loaded.credentials() is loaded.credentials() is before
    assert caplog.text.count("their old contents stay") == 1
    key.write_bytes(new_key)
    assert loaded.credentials() is loaded.credentials() is not before


def test_relative_paths_survive_a_change_of_directory(authority, files, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    loaded = TlsFiles(Tls("ca.crt", "app.crt", "app.key"))
    before = loaded.credentials()
    monkeypatch.chdir("/")
    issue(authority, "app", files)
    assert loaded.credentials() is not before


def test_a_pipe_is_read_only_once(authority, caplog):
    reading, writing = os.pipe()
    os.write(writing, authority.pair.certificate)
    os.close(writing)
    loaded = TlsFiles(Tls(f"/dev/fd/{reading}"))
    assert loaded.credentials() is loaded.credentials()
    os.close(reading)
    assert not caplog.text
