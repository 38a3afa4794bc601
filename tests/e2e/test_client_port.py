"""What the client port does differently over TLS, and limits that follow a flag."""

import base64
import json
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import h2.connection
import h2.events
import pytest

from kvstore.server.client_port.http1 import MAX_BODY_BYTES
from kvstore.server.http2.connection import UNLIMITED
from tests.e2e.certificates import Authority
from tests.harness.cluster import Cluster, reference_under_test
from tests.server.auth.matrix_world import PASSWORD, World

WAIT_S = 60


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture
def context(authority: Authority) -> ssl.SSLContext:
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.load_verify_locations(authority.ca)
    client.load_cert_chain(*authority.sign("root"))
    return client


@pytest.fixture(scope="module")
def endpoint(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A member with users, whose port serves both plain and TLS connections."""
    if reference_under_test():
        pytest.skip("etcd's gateway serves no client whose certificate has a name")
    certificate, key = authority.sign("server")
    with Cluster(1, tmp_path_factory.mktemp("member")) as cluster:
        (address,) = cluster.endpoints
        cluster.launch(
            0,
            f"--listen-client-urls=http://{address},https://{address}",
            f"--cert-file={certificate}",
            f"--key-file={key}",
            f"--trusted-ca-file={authority.ca}",
            "--client-cert-auth",
            "--bcrypt-cost=4",
            f"--max-request-bytes={MAX_BODY_BYTES}",
        )
        cluster.wait_ready()
        with closing(World(address)) as world:
            world.set_auth(True)
        yield address


def post(
    endpoint: str, context: ssl.SSLContext, path: str, body: dict[str, str], **headers: str
) -> dict[str, str]:
    request = Request(f"https://{endpoint}/v3/{path}", json.dumps(body).encode(), headers)
    with urlopen(request, timeout=WAIT_S, context=context) as response:
        return dict(json.load(response))


def test_over_tls_idle_pings_are_free_and_the_stream_limit_is_announced(
    endpoint: str, context: ssl.SSLContext
) -> None:
    context.set_alpn_protocols(["h2"])
    host, port = endpoint.split(":")
    client = h2.connection.H2Connection()
    client.initiate_connection()
    plain = socket.create_connection((host, int(port)), WAIT_S)
    with context.wrap_socket(plain, server_hostname=host) as link:
        for _ in range(10):
            client.ping(bytes(8))
            link.sendall(client.data_to_send())
            events: list[h2.events.Event] = []
            while h2.events.PingAckReceived not in map(type, events):
                data = link.recv(65_536)
                assert data
                events = client.receive_data(data)
    assert client.remote_settings.max_concurrent_streams == UNLIMITED


@pytest.mark.parametrize("path", ["kv/range", "watch", "lock/lock", "maintenance/snapshot"])
def test_the_gateway_says_that_it_ignores_the_name_in_a_certificate(
    endpoint: str, context: ssl.SSLContext, path: str
) -> None:
    with pytest.raises(HTTPError) as refused:
        post(endpoint, context, path, {})
    with refused.value as response:
        assert response.code == 400
        assert response.read().startswith(b"CommonName of client sending a request against gateway")


def test_with_a_token_the_gateway_takes_what_max_request_bytes_allows(
    endpoint: str, context: ssl.SSLContext
) -> None:
    login = post(endpoint, context, "auth/authenticate", {"name": "root", "password": PASSWORD})
    key = base64.b64encode(bytes(MAX_BODY_BYTES - 100)).decode()
    assert "header" in post(
        endpoint, context, "kv/range", {"key": key}, authorization=login["token"]
    )
