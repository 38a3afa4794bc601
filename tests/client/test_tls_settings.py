"""Whom a client trusts, and how it fails and recovers if TLS is set up wrongly."""

import logging
import os
from dataclasses import replace
from pathlib import Path

import grpc
import pytest

from kvstore.client import (
    AuthenticationFailed,
    InvalidSetting,
    Tls,
    Unreachable,
    authorities,
    credentials,
    open_channel,
)
from kvstore.cluster.processes.launch import PROGRAM
from kvstore.tls import der
from tests.cli.here import run_here
from tests.client.drawn import files
from tests.client.drawn.choices import USUAL
from tests.client.drawn.members import PASSWORDS, Members
from tests.client.peers import WAIT_S, eventually
from tests.tls.forge import encoded
from tests.tls.pem_layouts import LAYOUTS, rewrite

ROOT = files.root("P-256")


@pytest.fixture(scope="module")
def members():
    with Members() as members:
        members.start(PROGRAM)
        yield members


@pytest.fixture
def url(members):
    members.present(USUAL)
    return f"https://127.0.0.1:{members.ports['mutual TLS']}"


@pytest.fixture
def tls(tmp_path):
    return Tls(**files.write_authorities(USUAL, tmp_path)[0], **files.write_pair(USUAL, tmp_path))


@pytest.fixture
def mismatched(tls, tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "kvstore.client")
    files.write_pair(USUAL | {"pair": "another key"}, tmp_path)
    return tls


@pytest.fixture
def system(tmp_path, monkeypatch):
    """The system's directory of authorities, which holds `ROOT`."""
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(authorities, "SYSTEM_DIRECTORIES", (str(tmp_path),))
    (tmp_path / "root").write_bytes(files.pem(ROOT))
    return tmp_path


def trusted():
    return {each.der for each in der.read_pem(authorities.default_authorities())}


def test_the_systems_authorities_are_added_to_grpcios(system):
    os.mkfifo(system / "pipe")
    (bundle,) = (path.read_bytes() for path in Path(grpc.__file__).parent.rglob("roots.pem"))
    bundled = [each.der for each in der.read_pem(bundle)]
    assert len(bundled) == bundle.count(b"-----BEGIN ")
    assert trusted() >= {encoded(ROOT), *bundled}


def test_grpcios_variable_replaces_the_defaults_but_not_the_other_variables(system, monkeypatch):
    (system / "chosen").write_bytes(files.pem(chosen := files.root("P-384")))
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(system / "chosen"))
    assert trusted() == {encoded(chosen)}
    monkeypatch.setenv("SSL_CERT_FILE", str(system / "root"))
    assert trusted() == {encoded(chosen), encoded(ROOT)}


def test_a_certificate_with_trust_settings_counts_only_in_grpcios_variable(system, monkeypatch):
    (system / "root").write_bytes(files.pem(ROOT).replace(b" CERT", b" TRUSTED CERT"))
    assert encoded(ROOT) not in trusted()
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(system / "root"))
    assert encoded(ROOT) in trusted()


def test_unusable_files_fail_a_call_without_a_retry(mismatched, connect, monkeypatch, caplog):
    monkeypatch.setattr(credentials, "RENEWAL_S", 0)
    client = connect(":1", tls=mismatched, dial_timeout_s=WAIT_S)
    with pytest.raises(Unreachable, match=r"client\.key does not match .*client\.crt") as caught:
        client.put("k")
    assert isinstance(caught.value, InvalidSetting)
    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
    assert caplog.text.count(" failed: ") == 1
    with pytest.raises(InvalidSetting, match="does not match"):
        open_channel(":1", mismatched)


@pytest.mark.medium
@pytest.mark.parametrize(
    "command", ["watch k", "lock k", "du", "endpoint health", "defrag", "snapshot save s", "status"]
)
def test_each_kind_of_command_names_unusable_files(mismatched, command, tmp_path, monkeypatch):
    monkeypatch.setattr(credentials, "RENEWAL_S", 0)
    monkeypatch.chdir(tmp_path)
    flags = ("--endpoints=:1", f"--cert={mismatched.cert}", f"--key={mismatched.key}")
    done = run_here([*command.split(), *flags], {})
    assert done.returncode and "does not match" in done.stderr and "deadline" not in done.stderr


@pytest.mark.medium
def test_a_client_that_starts_during_a_renewal_waits_for_its_end(
    url, mismatched, connect, background, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(credentials, "RENEWAL_S", WAIT_S)
    read = background(connect(url, tls=mismatched, dial_timeout_s=WAIT_S).get, "client")
    eventually(lambda: "does not match" in caplog.text)
    files.write_pair(USUAL, tmp_path)
    assert read.result(WAIT_S).count == 0


@pytest.mark.medium
def test_a_call_waits_for_a_members_new_certificate(members, url, tls, connect, background, caplog):
    caplog.set_level(logging.DEBUG, "kvstore.client")
    members.present(USUAL | {"server's certificate": "expired"})
    read = background(connect(url, tls=tls, dial_timeout_s=WAIT_S).get, "client")
    eventually(lambda: "CERTIFICATE_VERIFY_FAILED" in caplog.text)
    members.present(USUAL)
    assert read.result(WAIT_S).count == 0


@pytest.mark.medium
def test_an_endpoint_that_needs_no_files_still_answers(
    members, url, mismatched, connect, monkeypatch
):
    monkeypatch.setattr(credentials, "RENEWAL_S", 0)
    endpoints = [url, f"http://:{members.ports['plain']}"]
    with pytest.raises(AuthenticationFailed, match="user name is empty"):
        connect(endpoints, tls=mismatched).get("app")


@pytest.mark.medium
def test_an_endpoint_with_the_wrong_name_is_skipped(members, url, tls, connect):
    members.present(USUAL | {"server's names": "the address"})
    client = connect([url.replace("127.0.0.1", "localhost"), url], tls=tls, dial_timeout_s=WAIT_S)
    assert client.get("client").count == 0


@pytest.mark.medium
def test_a_dead_endpoint_does_not_hide_the_cause(members, url, tls, connect):
    members.present(USUAL | {"server's key": "Ed25519"})
    with pytest.raises(Unreachable, match="Ed25519"):
        connect([url, f":{members.ports['dead']}"], tls=tls, dial_timeout_s=0).put("k")


@pytest.mark.medium
def test_a_write_that_grpcio_refuses_for_a_wildcard_was_not_sent(members, url, tls, connect):
    members.present(USUAL | {"server's names": "a short wildcard"})
    name = [("grpc.default_authority", "m0.etcd")]
    with pytest.raises(Unreachable, match="name the host"):
        connect(url, tls=tls, options=name, dial_timeout_s=0).put("k")


@pytest.mark.medium
def test_several_clients_can_share_a_pipe(url, tls, connect):
    reading, writing = os.pipe()
    os.write(writing, files.pem(ROOT))
    os.close(writing)
    piped = replace(tls, cacert=f"/dev/fd/{reading}")
    clients = [connect(url, tls=piped, dial_timeout_s=WAIT_S) for _ in range(2)]
    os.close(reading)
    assert [client.get("client").count for client in clients] == [0, 0]


@pytest.mark.medium
@pytest.mark.parametrize("layout", LAYOUTS)
def test_files_work_in_any_layout_that_etcdctl_reads(url, tls, layout):
    rewrite(layout, tls.cacert, tls.cert, tls.key)
    flags = [f"--cacert={tls.cacert}", f"--cert={tls.cert}", f"--key={tls.key}"]
    flags += [f"--endpoints={url}", f"--user=app:{PASSWORDS['app']}", "--dial-timeout=60s"]
    done = run_here([*flags, "get", "app"], {})
    assert (done.returncode, done.stderr) == (0, "")
