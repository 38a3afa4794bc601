"""What the flags of TLS and of authentication do, seen from outside of real members."""

import re
import ssl
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import grpc
import jwt
import pytest

from kvstore.api import errors
from kvstore.client import Client, Tls
from kvstore.cluster.processes.launch import wait_until
from kvstore.pb import rpc_pb2
from kvstore.tls.certificates import CLIENT_USAGE, CLOCK_SKEW, PEER_USAGE, SERVER_USAGE
from tests.harness.cluster import Cluster
from tests.server.auth.matrix_world import PASSWORD, World, plain
from tests.tls.authority import HERE, Certificates
from tests.tls.members import PATIENCE_S, call, client, client_port, launch, let_in

pytestmark = pytest.mark.medium

CIPHER = "ECDHE-ECDSA-AES128-GCM-SHA256"
OTHER_CIPHER = "ECDHE-ECDSA-AES256-GCM-SHA384"
TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3


def peer_port(cluster: Cluster) -> int:
    return cluster.members[0].place.peer_port


def test_clients_are_chosen_by_their_certificate_and_by_how_they_encrypt(
    certificates: Certificates, tmp_path: Path
) -> None:
    for owner in ("web", "lost"):
        certificates.issue(owner, ["web.example"])
    cert, key = certificates.pair("server")
    with Cluster(1, tmp_path / "cluster") as cluster:
        launch(
            cluster,
            f"--cert-file={cert}",
            f"--key-file={key}",
            f"--trusted-ca-file={certificates.ca}",
            f"--client-crl-file={certificates.revoke('lost')}",
            "--client-cert-allowed-hostname=web.example",
            "--tls-max-version=TLS1.2",
            "--cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        )
        port = client_port(cluster)
        assert let_in(port, certificates, ["web", "lost", "alice", None]) == ["web"]

        web = client(certificates, "web")
        response = call(port, web)
        assert response is not None
        assert (response.version, response.cipher) == ("TLSv1.2", CIPHER)
        assert response.certificate.serial_number == certificates.serial("server")
        web.set_ciphers(OTHER_CIPHER)
        assert call(port, web) is None
        newer = client(certificates, "web")
        newer.minimum_version = TLS13
        assert call(port, newer) is None


def test_a_member_makes_certificates_for_both_ports_that_last_as_long_as_asked(
    tmp_path: Path,
) -> None:
    made = ["--auto-tls", "--peer-auto-tls", "--self-signed-cert-validity=3"]
    with Cluster(1, tmp_path, flags=[*made, "--tls-min-version=TLS1.3"]) as cluster:
        launch(cluster)
        for port in (client_port(cluster), peer_port(cluster)):
            anybody = ssl.create_default_context()
            anybody.check_hostname, anybody.verify_mode = False, ssl.CERT_NONE
            response = call(port, anybody)
            assert response is not None
            assert response.version == "TLSv1.3"
            found = response.certificate
            assert found.subject.rfc4514_string() == found.issuer.rfc4514_string() == "O=etcd"
            lasts = found.not_valid_after_utc - found.not_valid_before_utc
            assert lasts == timedelta(days=3 * 365) + CLOCK_SKEW
            anybody.maximum_version = TLS12
            assert call(port, anybody) is None


def test_members_call_with_one_certificate_and_are_called_with_another(
    certificates: Certificates, tmp_path: Path
) -> None:
    """The called one would be refused if it called, so the members' connection shows both."""
    certificates.issue("called", HERE, SERVER_USAGE, common_name="member")
    for owner in ("calls", "lost"):
        certificates.issue(owner, HERE, CLIENT_USAGE, common_name="member")
    certificates.issue("elsewhere", ["10.1.2.3"], CLIENT_USAGE, common_name="member")
    called, calls = certificates.pair("called"), certificates.pair("calls")
    flags = [
        f"--peer-cert-file={called[0]}",
        f"--peer-key-file={called[1]}",
        f"--peer-client-cert-file={calls[0]}",
        f"--peer-client-key-file={calls[1]}",
        f"--peer-trusted-ca-file={certificates.ca}",
        f"--peer-crl-file={certificates.revoke('lost')}",
        "--peer-cert-allowed-cn=member",
    ]
    with Cluster(2, tmp_path / "cluster", flags=flags) as cluster:
        cluster.start()
        cluster.client(0).put(b"greeting", b"hello")
        assert cluster.client(1).get(b"greeting").kvs[0].value == b"hello"
        asking = ["calls", "lost", "elsewhere", "called", "alice", None]
        assert let_in(peer_port(cluster), certificates, asking) == ["calls"]


def test_a_member_is_known_by_its_host_name_from_wherever_it_calls(
    certificates: Certificates, tmp_path: Path
) -> None:
    certificates.issue("db1", ["db1.example", "10.1.2.3"], PEER_USAGE)
    certificates.issue("db2", ["db2.example", "10.1.2.3"], PEER_USAGE)
    cert, key = certificates.pair("server")
    flags = [
        f"--peer-cert-file={cert}",
        f"--peer-key-file={key}",
        "--peer-client-cert-auth",
        f"--peer-trusted-ca-file={certificates.ca}",
        "--peer-cert-allowed-hostname=db1.example",
        "--peer-skip-client-san-verification",
    ]
    with Cluster(1, tmp_path / "cluster", flags=flags) as cluster:
        cluster.start()
        assert let_in(peer_port(cluster), certificates, ["db1", "db2", None]) == ["db1"]


# Users.


def test_a_certificate_stands_for_its_user_unless_a_token_names_another(
    certificates: Certificates, tmp_path: Path
) -> None:
    """AUT-18, HTP-13: but not at the gateway."""
    cert, key = certificates.pair("server")
    certificates.issue("some-rights")
    with Cluster(1, tmp_path / "cluster") as cluster:
        launch(
            cluster,
            f"--cert-file={cert}",
            f"--key-file={key}",
            f"--trusted-ca-file={certificates.ca}",
            "--client-cert-auth",
        )
        with closing(World(cluster.endpoints[0])) as world:
            world.set_auth(True)
        url = f"https://{cluster.endpoints[0]}"
        files = Tls(certificates.ca, *certificates.pair("some-rights"))
        with Client(url, tls=files) as user:
            assert user.get(b"in/a").count == 1
            with pytest.raises(grpc.RpcError, match=errors.PERMISSION_DENIED.message):
                user.get(b"out/a")
        with Client(url, tls=files, user="root", password=PASSWORD) as root:
            assert root.get(b"out/a").count == 1
        context = client(certificates, "some-rights")
        with pytest.raises(HTTPError) as refused:
            urlopen(f"{url}/v3/kv/range", b'{"key": "aW4vYQ=="}', context=context)
        assert refused.value.code == 400
        with refused.value as response:
            assert response.read().decode() == errors.GATEWAY_COMMON_NAME + "\n"


def test_passwords_cost_and_unused_tokens_last_as_much_as_asked(tmp_path: Path) -> None:
    """AUT-06, AUT-14."""
    flags = ["--bcrypt-cost=5", "--auth-token-ttl=1"]
    with Cluster(1, tmp_path, flags=flags) as cluster:
        cluster.start()
        with closing(World(cluster.endpoints[0])) as world:
            saved = b"".join(piece.blob for piece in world.root("Maintenance/Snapshot"))
            assert set(re.findall(rb"\$2[ab]\$(\d\d)\$", saved)) == {b"05"}
            world.set_auth(True)
            request, metadata = rpc_pb2.RangeRequest(key=b"in/a"), plain(world.token("root"))

            def ended() -> bool:
                try:
                    world.rpcs["KV/Range"](request, timeout=PATIENCE_S, metadata=metadata)
                except grpc.RpcError as error:
                    return bool(error.details() == errors.INVALID_AUTH_TOKEN.message)
                return False

            wait_until(ended, PATIENCE_S, "the token has ended", poll_s=1.5)  # each use renews it


def test_tokens_are_signed_if_that_is_asked_for(tmp_path: Path) -> None:
    """AUT-15."""
    secret = tmp_path / "secret"
    secret.write_bytes(b"s" * 64)
    flag = f"--auth-token=jwt,sign-method=HS256,priv-key={secret}"
    with Cluster(1, tmp_path, flags=[flag]) as cluster:
        cluster.start()
        with closing(World(cluster.endpoints[0])) as world:
            world.set_auth(True)
            claims = jwt.decode(world.token("root"), jwt.Key.load(secret.read_bytes(), "HS256"))
            assert claims["username"] == "root"
            assert world.root("KV/Range", key=b"in/a").count == 1
