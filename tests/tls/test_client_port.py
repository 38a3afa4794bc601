"""The client port with TLS: real clients, files that change, and clients that mean harm."""

import asyncio
import contextlib
import select
import shutil
import socket
import ssl
import struct
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import grpc
import pytest

from kvstore.cluster.processes.launch import START_S, wait_until
from kvstore.pb import rpc_pb2
from kvstore.server.client_port.exchange import Exchange
from kvstore.server.client_port.listener import Listener
from kvstore.server.client_port.secure import HANDSHAKE_S, Door
from kvstore.server.client_port.site import Site
from kvstore.server.descriptors import raise_limit
from kvstore.server.scheduling.coalescing import WriteCoalescer
from kvstore.server.scheduling.scheduler import Scheduler
from kvstore.server.sockets import SocketOptions, listen_tcp
from kvstore.tls.certificates import SERVER_USAGE
from kvstore.tls.contexts import ServerTls
from tests.harness.cluster import Cluster
from tests.harness.direct import DIRECT
from tests.harness.etcdctl import error, ok
from tests.server.scheduling.processor import always_late
from tests.tls.authority import HERE, Certificates

WAIT_S = 30.0
MANY = 500
REJECTED = "rejected connection on client endpoint"


# One port in this process.


async def echo(exchange: Exchange) -> None:
    """Answer with the scheme and the body."""
    pieces = [b"https " if exchange.secure else b"http "]
    while piece := await exchange.read():
        pieces.append(piece)
    await exchange.send_response(200, [], b"".join(pieces))


@contextlib.asynccontextmanager
async def serving(
    tls: ServerTls, *, plain: bool = False, scheduler: Scheduler | None = None
) -> AsyncIterator[tuple[Listener, WriteCoalescer]]:
    bound = listen_tcp("127.0.0.1", 0, SocketOptions())
    coalescer = WriteCoalescer(asyncio.get_running_loop(), scheduler)
    port = Listener(Site(echo), bound, coalescer, tls=tls, plain=plain)
    await port.start()
    try:
        yield port, coalescer
    finally:
        await port.stop(0)


class Asker:
    """An HTTP/1.1 client."""

    def __init__(self, port: Listener, context: ssl.SSLContext | None) -> None:
        self._port = port.port
        self._context = context

    async def __aenter__(self) -> Asker:
        self.reader, self.writer = await asyncio.open_connection(
            "127.0.0.1", self._port, ssl=self._context
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        self.writer.close()
        with contextlib.suppress(OSError):
            await self.writer.wait_closed()

    async def post(self, body: bytes = b"") -> bytes:
        """Return the body of the response."""
        head = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n"
        self.writer.write(head % len(body) + body)
        async with asyncio.timeout(WAIT_S):
            fields = await self.reader.readuntil(b"\r\n\r\n")
            size = int(fields.lower().partition(b"content-length: ")[2].split()[0])
            return await self.reader.readexactly(size)


async def ask(port: Listener, context: ssl.SSLContext | None, body: bytes = b"") -> bytes:
    """Post a body on a new connection. Return the response's body, empty if it is refused."""
    try:
        async with Asker(port, context) as asker:
            return await asker.post(body)
    except OSError, asyncio.IncompleteReadError:
        return b""


def trusting(certificates: Certificates, owner: str | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=certificates.ca)
    if owner is not None:
        context.load_cert_chain(*certificates.pair(owner))
    return context


def client_hello(certificates: Certificates) -> bytes:
    """The beginning of a handshake."""
    out = ssl.MemoryBIO()
    session = trusting(certificates).wrap_bio(ssl.MemoryBIO(), out, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        session.do_handshake()
    return out.read()


def test_http_and_https_may_share_a_port(certificates: Certificates) -> None:
    async def run() -> None:
        tls, client = ServerTls(certificates.settings()), trusting(certificates)
        async with serving(tls, plain=True) as (port, _):
            assert await ask(port, client) == b"https "
            assert await ask(port, None) == b"http "
        async with serving(tls) as (port, _):
            assert await ask(port, client) == b"https "
            assert await ask(port, None) == b""

    asyncio.run(run())


def test_long_bodies_pass_both_ways(certificates: Certificates) -> None:
    async def run() -> None:
        async with serving(ServerTls(certificates.settings())) as (port, _):
            body = bytes(range(256)) * 40_000  # 10 MB: longer than all buffers
            async with Asker(port, trusting(certificates)) as asker:
                for part in (body, body[:16_384], body[:16_385], b"", b"a"):
                    assert await asker.post(part) == b"https " + part

    asyncio.run(run())


def test_the_common_name_of_a_client_is_at_hand(certificates: Certificates) -> None:
    async def run() -> None:
        settings = certificates.settings(trusted_ca_file=certificates.ca)
        async with (
            serving(ServerTls(settings)) as (port, _),
            Asker(port, trusting(certificates, "alice")) as asker,
        ):
            assert await asker.post() == b"https "
            (protocol,) = port.protocols
            transport = vars(protocol)["_transport"]
            assert transport.get_extra_info("peercert_cn") == "alice"
            assert transport.get_extra_info("peername")[0] == "127.0.0.1"

    asyncio.run(run())


def test_refused_clients_are_logged_once_for_each_address_and_reason(
    certificates: Certificates, caplog: pytest.LogCaptureFixture
) -> None:
    async def run() -> None:
        settings = certificates.settings(trusted_ca_file=certificates.ca)
        async with serving(ServerTls(settings)) as (port, _):
            for _ in range(3):
                assert await ask(port, trusting(certificates)) == b""
                assert await ask(port, None) == b""

    asyncio.run(run())
    lines = [vars(record) for record in caplog.records if record.message == REJECTED]
    assert [line["error"] for line in lines] == [
        "tls: client didn't provide a certificate",
        "tls: first record does not look like a TLS handshake",
    ]
    assert all(line["remote-addr"].startswith("127.0.0.1:") for line in lines)


def test_a_handshake_that_never_ends_is_given_up(certificates: Certificates) -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        async with serving(ServerTls(certificates.settings())) as (port, _):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
            writer.write(client_hello(certificates)[:20])
            while not port.protocols:
                await asyncio.sleep(0)
            (layer,) = port.protocols
            layer.tick(loop.time() + HANDSHAKE_S / 2)
            assert layer in port.protocols
            layer.tick(loop.time() + HANDSHAKE_S + 1)
            async with asyncio.timeout(WAIT_S):
                assert await reader.read() == b""
            writer.close()

    asyncio.run(run())


def test_a_handshake_does_not_time_out_while_it_waits_for_the_server(
    certificates: Certificates,
) -> None:
    async def run() -> None:
        tls = ServerTls(certificates.settings())
        async with serving(tls, scheduler=always_late()) as (port, _):
            reader, writer = await asyncio.open_connection("127.0.0.1", port.port)
            while not port.protocols:
                await asyncio.sleep(0)
            (layer,) = port.protocols
            assert isinstance(layer, Door)
            layer.data_received(client_hello(certificates))
            layer.tick(asyncio.get_running_loop().time() + HANDSHAKE_S + 1)
            async with asyncio.timeout(WAIT_S):
                assert await reader.read(1) == b"\x16"  # the server's hello
            writer.close()

    asyncio.run(run())


def test_a_client_that_resets_its_connection_harms_no_other(certificates: Certificates) -> None:
    """One failure while the port looks after all connections must not end that for good."""

    async def run() -> None:
        loop = asyncio.get_running_loop()
        async with serving(ServerTls(certificates.settings())) as (port, _):
            client = socket.create_connection(("127.0.0.1", port.port))
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            client.send(client_hello(certificates)[:20])
            while not port.protocols:
                await asyncio.sleep(0)
            (layer,) = port.protocols
            client.close()  # the loop has not seen it yet
            layer.tick(loop.time() + HANDSHAKE_S + 1)
            async with asyncio.timeout(WAIT_S):
                while port.protocols:
                    await asyncio.sleep(0)
            assert await ask(port, trusting(certificates))

    asyncio.run(run())


@pytest.mark.long
def test_many_clients_at_once_do_not_delay_others(certificates: Certificates) -> None:
    raise_limit()
    hello = client_hello(certificates)

    async def run() -> None:
        loop = asyncio.get_running_loop()
        tls = ServerTls(certificates.settings())
        async with serving(tls, scheduler=always_late()) as (port, _):
            most = before = 0
            looking: asyncio.Handle

            def look() -> None:
                nonlocal most, before, looking
                now = len(answered(new))
                most, before = max(most, now - before), now
                looking = loop.call_soon(look)

            async with Asker(port, trusting(certificates)) as old:
                assert await old.post(b"1") == b"https 1"
                with contextlib.ExitStack() as stack:
                    address = ("127.0.0.1", port.port)
                    connect = socket.create_connection
                    new = [stack.enter_context(connect(address)) for _ in range(MANY)]
                    while len(port.protocols) <= MANY:
                        await asyncio.sleep(0)
                    look()
                    for client in new:
                        client.sendall(hello)
                    assert await old.post(b"2") == b"https 2"
                    assert len(answered(new)) < MANY // 2
                    while len(answered(new)) < MANY:
                        await asyncio.sleep(0)
                    looking.cancel()
                    assert most == 1, "handshakes in one iteration"

    asyncio.run(run())


def answered(clients: list[socket.socket]) -> list[int]:
    """Which of them have got a response."""
    poll = select.poll()
    for client in clients:
        poll.register(client, select.POLLIN)
    return [number for number, _ in poll.poll(0)]


# A whole server.


class Server:
    """A member that serves http and https on one port, with client certificates."""

    def __init__(self, certificates: Certificates, directory: Path) -> None:
        self.certificates = certificates
        self.cluster = Cluster(1, directory)
        self.address = self.cluster.endpoints[0]
        self.url = f"https://{self.address}"
        self.crl = certificates.revoke()
        cert, key = certificates.pair("server")
        self.cluster.launch(
            0,
            f"--listen-client-urls=http://{self.address},{self.url}",
            f"--cert-file={cert}",
            f"--key-file={key}",
            f"--trusted-ca-file={certificates.ca}",
            f"--client-crl-file={self.crl}",
        )
        self.cluster.wait_ready(0)

    def flags(self, owner: str) -> list[str]:
        """What etcdctl needs to come in."""
        cert, key = self.certificates.pair(owner)
        return [f"--cacert={self.certificates.ca}", f"--cert={cert}", f"--key={key}"]

    def channel(self, owner: str) -> grpc.Channel:
        ca, key, cert = (
            Path(path).read_bytes()
            for path in (self.certificates.ca, *reversed(self.certificates.pair(owner)))
        )
        return grpc.secure_channel(
            self.address, grpc.ssl_channel_credentials(ca, key, cert), DIRECT
        )


@pytest.mark.medium
def test_a_server_makes_its_own_certificate_and_serves_unix_sockets_with_it(
    certificates: Certificates, tmp_path: Path
) -> None:
    path = tmp_path / "socket"
    with Cluster(1, tmp_path / "cluster") as cluster:
        address = cluster.endpoints[0]
        urls = f"http://{address},https://{address},unixs://{path}"
        cluster.launch(0, "--auto-tls", f"--listen-client-urls={urls}")
        cluster.wait_ready(0)
        made = cluster.members[0].data_dir / "fixtures" / "client" / "cert.pem"
        with socket.socket(socket.AF_UNIX) as plain:
            plain.connect(str(path))
            context = ssl.create_default_context(cafile=made)
            with context.wrap_socket(plain, server_hostname="127.0.0.1") as called:
                called.sendall(b"GET /health HTTP/1.0\r\n\r\n")
                assert b" 200 OK\r\n" in called.recv(1000)


@pytest.mark.medium
def test_an_unusable_certificate_ends_the_start(certificates: Certificates, tmp_path: Path) -> None:
    cert, _ = certificates.pair("server")
    with Cluster(1, tmp_path / "cluster") as cluster:
        url = f"https://{cluster.endpoints[0]}"
        flags = (f"--listen-client-urls={url}", f"--cert-file={cert}", "--key-file=/nope")
        cluster.launch(0, *flags)
        assert cluster.members[0].wait_exit(START_S) == 1
        log = cluster.members[0].log_path.read_text()
    assert '"msg":"--key-file /nope: No such file or directory"' in log


@pytest.fixture
def server(certificates: Certificates, tmp_path: Path) -> Iterator[Server]:
    made = Server(certificates, tmp_path / "cluster")
    with made.cluster:
        yield made


@pytest.mark.medium
def test_etcdctl_and_curl_come_in_with_their_certificates(server: Server) -> None:
    flags = server.flags("alice")
    assert ok(server.cluster.etcdctl(*flags, "put", "a", "b", endpoints=[server.url])) == "OK\n"
    bare = [f"--cacert={server.certificates.ca}", "--command-timeout=1s", "get", "a"]
    assert "deadline" in error(server.cluster.etcdctl(*bare, endpoints=[server.url]))
    curl = shutil.which("curl")
    if curl is None:
        pytest.skip("there is no curl")
    for version, shown in (("--http2", "2"), ("--http1.1", "1.1")):
        command = [curl, "-sS", version, "-o", "/dev/null", "-w", "%{http_code} %{http_version}"]
        files = [text for flag in flags for text in flag.split("=")]
        done = subprocess.run([*command, *files, f"{server.url}/health"], capture_output=True)
        assert done.stdout.decode() == f"200 {shown}"


@pytest.mark.medium
def test_a_stream_goes_on_while_files_change_and_the_next_client_sees_them(server: Server) -> None:
    files = server.certificates
    with (
        server.cluster.etcdctl_stream(
            *server.flags("alice"), "watch", "k", endpoints=[server.url]
        ) as watch,
        server.channel("alice") as channel,
    ):
        put = channel.unary_unary(
            "/etcdserverpb.KV/Put",
            request_serializer=rpc_pb2.PutRequest.SerializeToString,
            response_deserializer=rpc_pb2.PutResponse.FromString,
        )

        def seen() -> bool:
            put(rpc_pb2.PutRequest(key=b"k", value=b"1"), timeout=WAIT_S)
            with contextlib.suppress(AssertionError):
                return watch.read(3, 0.2) == ["PUT", "k", "1"]
            return False

        wait_until(seen, START_S, "the watch has begun")
        files.issue("server", HERE, SERVER_USAGE)
        files.revoke("alice")
        host, _, port = server.address.rpartition(":")
        context = trusting(files)
        with socket.create_connection((host, int(port))) as plain:
            context.load_cert_chain(*files.pair("alice"))
            with context.wrap_socket(plain, server_hostname=host) as called:
                shown = called.getpeercert()
                assert shown is not None
                assert int(str(shown["serialNumber"]), 16) == files.serial("server")
                assert called.recv(100) == b""  # revoked
        assert seen()  # on the connections from before
    log = server.cluster.members[0].log_path.read_text()
    assert REJECTED in log and " revoked" in log
