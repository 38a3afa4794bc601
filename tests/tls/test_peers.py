"""Members that speak to each other over TLS: who gets in, and what goes on when files change."""

import asyncio
import contextlib
import itertools
import shutil
import socket
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

import pytest

from kvstore.cluster.credentials.certs import PEER, Folder, make_certificates
from kvstore.cluster.processes.launch import START_S, free_ports, wait_until
from kvstore.server.peer.resolver import Resolver
from kvstore.server.peer.secure import PeerTls
from kvstore.server.peer.transport import MAX_BUFFERED_BYTES, PeerTransport
from kvstore.tls.certificates import PEER_USAGE, Authority, Pair
from kvstore.tls.contexts import ServerTls
from kvstore.tls.settings import TlsSettings
from kvstore.tls.verify import Refused
from raft import NORMAL, Message, MessageKind
from tests.harness.cluster import Cluster
from tests.harness.etcdctl import ok
from tests.server.peer.transports import ACCEPTED, Recorder, until
from tests.tls.authority import Certificates
from tests.tls.kinds import RECIPE, Maker

HERE = ("localhost", "127.0.0.1")
REQUEST = b"GET /members HTTP/1.1\r\nHost: x\r\n\r\n"


def make(path: Path, *, force: bool = False) -> Folder:
    """Certificates for members on this machine."""
    folder = Folder(path)
    make_certificates(folder, HERE, ["root"], datetime.now(UTC), force=force)
    return folder


def peer_flags(folder: Folder) -> list[str]:
    return [flag for flag in folder.server_flags() if flag.startswith("--peer-")]


def settings(folder: Folder) -> TlsSettings:
    """What `peer_flags` says, for a transport in this process."""
    certificate, key = map(str, folder.files(PEER))
    authority = str(folder.files("ca")[0])
    return TlsSettings(cert_file=certificate, key_file=key, trusted_ca_file=authority, peer=True)


def address(cluster: Cluster, number: int) -> tuple[str, int]:
    place = cluster.members[number].place
    return place.host, place.peer_port


def logged(cluster: Cluster, number: int, text: str) -> bool:
    return text in cluster.members[number].log_path.read_text(errors="replace")


def response(
    target: tuple[str, int], files: tuple[Path, Path] | None, authority: Path | None
) -> bytes:
    """Ask a peer port for the members; return all that comes back before it hangs up."""
    with socket.create_connection(target, 10) as plain:
        connection: socket.socket = plain
        try:
            if authority is not None:
                context = ssl.create_default_context(cafile=authority)
                if files is not None:
                    context.load_cert_chain(*files)
                connection = context.wrap_socket(plain, server_hostname=target[0])
            connection.sendall(REQUEST)
            received = b""
            while more := connection.recv(65_536):
                received += more
        except ssl.SSLError, ConnectionError:
            return b""
        finally:
            connection.close()
    return received


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Folder:
    return make(tmp_path_factory.mktemp("tls") / "certs")


@pytest.fixture(scope="module")
def cluster(certificates: Folder, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    flags = [*peer_flags(certificates), "--snapshot-count=100", "--snapshot-catchup-entries=10"]
    with Cluster(3, tmp_path_factory.mktemp("cluster"), flags=flags) as running:
        running.start()
        yield running


@pytest.mark.medium
def test_members_replicate_over_tls_and_answer_each_other(
    cluster: Cluster, certificates: Folder
) -> None:
    cluster.client(0).put(b"greeting", b"hello")
    cluster.wait_equal_hashes()
    authority, _ = certificates.files("ca")
    found = response(address(cluster, 0), certificates.files(PEER), authority)
    assert b'"peerURLs":["https://127.0.0.1:' in found


def issued(
    folder: Path, authority: Authority, name: str, hosts: Sequence[str]
) -> tuple[Path, Path]:
    files = folder / "stranger.crt", folder / "stranger.key"
    authority.issue(name, hosts, PEER_USAGE, datetime.now(UTC), 1).write(*files)
    return files


@pytest.mark.medium
def test_strangers_get_nothing(cluster: Cluster, certificates: Folder, tmp_path: Path) -> None:
    ca, ca_key = certificates.files("ca")
    ours = Authority(Pair(ca.read_bytes(), ca_key.read_bytes()))
    another = Authority.create("another", datetime.now(UTC))
    target = address(cluster, 0)
    assert response(target, None, None) == b""
    assert response(target, None, ca) == b""
    assert response(target, certificates.files("client-root"), ca) == b""
    assert response(target, issued(tmp_path, another, PEER, HERE), ca) == b""
    assert response(target, issued(tmp_path, ours, PEER, ["10.1.2.3"]), ca) == b""
    assert response(target, issued(tmp_path, ours, PEER, ["db1.invalid"]), ca) == b""
    assert response(target, issued(tmp_path, ours, PEER, ["localhost"]), ca) != b""
    for reason in (
        "client certificate authentication failed",
        "x509: certificate is valid for 10.1.2.3, not 127.0.0.1",
        'tls: \\"127.0.0.1\\" does not match any of DNSNames [\\"db1.invalid\\"]',
    ):
        assert logged(cluster, 0, reason)


def test_the_address_is_not_compared_if_that_is_switched_off(certificates: Folder) -> None:
    """--peer-skip-client-san-verification."""
    ca, key = certificates.files("ca")
    ours = Authority(Pair(ca.read_bytes(), key.read_bytes()))
    pair = ours.issue(PEER, ["10.1.2.3"], PEER_USAGE, datetime.now(UTC), 1)
    shown = ssl.PEM_cert_to_DER_cert(pair.certificate.decode())
    for skip in (False, True):
        tls = PeerTls(replace(settings(certificates), skip_client_san=skip), Resolver())
        with contextlib.nullcontext() if skip else pytest.raises(Refused, match=r"10\.1\.2\.3"):
            asyncio.run(tls.check([shown], "127.0.0.1"))


@pytest.mark.medium
def test_a_member_of_another_authority_stays_out(cluster: Cluster, tmp_path: Path) -> None:
    cluster.stop(2)
    cluster.launch(2, *peer_flags(make(tmp_path / "others")))
    wait_until(lambda: logged(cluster, 2, "cannot reach peer"), START_S, "it is refused")
    cluster.client(0).put(b"without", b"it")
    assert len(cluster.client(0).member_list().members) == 3
    cluster.kill(2)
    cluster.start(2)
    assert cluster.client(2).get(b"without").kvs[0].value == b"it"


@pytest.mark.medium
def test_a_member_that_was_away_gets_a_snapshot_over_tls(cluster: Cluster) -> None:
    away = cluster.followers()[0]
    cluster.client(cluster.leader()).put(b"large", b"x" * 1_000_000)
    last = cluster.status(away).raftIndex
    cluster.stop(away)
    cluster.client(cluster.leader()).put(b"missed", b"it")
    cluster.lose_log(cluster.leader(), last)
    cluster.start(away)
    assert cluster.client(away).get(b"missed").kvs[0].value == b"it"
    assert logged(cluster, cluster.leader(), "sending a snapshot")
    cluster.wait_equal_hashes()


@pytest.mark.medium
def test_a_new_authority_is_used_without_a_restart(cluster: Cluster, certificates: Folder) -> None:
    """Its old certificates are gone, and the others still hold connections made with them."""
    shutil.rmtree(certificates.path)
    make(certificates.path)
    cluster.kill(1)
    cluster.start(1)
    assert cluster.client(1).put(b"renewed", b"yes").header.revision
    ca, _ = certificates.files("ca")
    for number in range(3):
        assert response(address(cluster, number), certificates.files(PEER), ca) != b""
    cluster.wait_equal_hashes()


@pytest.mark.long
def test_members_join_and_leave_over_tls(cluster: Cluster) -> None:
    cluster.client(0).put(b"before", b"it joined")
    added = cluster.add_member()
    assert cluster.client(added).get(b"before").kvs[0].value == b"it joined"
    cluster.remove_member(added)
    process = cluster.members[added].process
    assert process is not None
    assert process.returncode == 0, "it was told, and ended by itself"


@pytest.mark.medium
def test_members_with_certificates_of_their_own_making_connect(tmp_path: Path) -> None:
    """--peer-auto-tls encrypts, and proves nothing."""
    with Cluster(2, tmp_path, flags=["--peer-auto-tls"]) as cluster:
        cluster.start()
        cluster.client(0).put(b"greeting", b"hello")
        assert cluster.client(1).get(b"greeting").kvs[0].value == b"hello"
        made = cluster.members[0].data_dir / "fixtures" / "peer" / "cert.pem"
        assert b'"id":' in response(address(cluster, 0), None, made)


@pytest.mark.medium
def test_what_a_slow_member_has_not_read_is_counted_over_tls(tmp_path: Path) -> None:
    """MAX_BUFFERED_BYTES."""
    tls = settings(make(tmp_path / "certs"))

    async def scenario() -> None:
        reads = asyncio.Event()

        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.read(100)
            writer.write(ACCEPTED)
            await reads.wait()
            writer.transport.abort()

        context = ServerTls(tls).context()
        busy = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
        port = busy.sockets[0].getsockname()[1]
        sender = PeerTransport(0xC1, 1, own_urls=("https://127.0.0.1:1",), tls=tls)
        handler = Recorder().connect(sender)
        sender.set_peers({2: (f"https://127.0.0.1:{port}",)})
        await until(lambda: 2 in sender.stats.connected)
        assert sender.reaches(2)
        long = [(1, NORMAL, bytes(MAX_BUFFERED_BYTES + (8 << 20)))]  # sockets hold some of it
        sender.send([Message(MessageKind.APPEND, 2, 1, entries=long)] * 2)
        assert handler.unreached == [2]
        assert not sender.reaches(2)
        reads.set()
        await sender.close()
        busy.close()
        await busy.wait_closed()

    asyncio.run(scenario())


@pytest.mark.medium
@pytest.mark.parametrize(
    ("problem", "reason"),
    [
        ("name", "client certificate authentication failed"),
        ("revoked", "revoked"),
        ("authority", "x509: certificate signed by unknown authority"),
    ],
)
def test_a_refused_member_learns_why_and_is_not_dialed_back(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, problem: str, reason: str
) -> None:
    made = Certificates(tmp_path, Authority.create("ca", datetime.now(UTC)))
    made.authority.pair.write(*map(Path, made.pair("ca")))
    made.issue("server", HERE, PEER_USAGE)
    cert, key = made.issue("other", HERE, PEER_USAGE)
    tls = made.settings(trusted_ca_file=made.ca, peer=True)
    strict = {
        "name": replace(tls, allowed_cns=("server",)),
        "revoked": replace(tls, crl_file=made.revoke("other")),
        "authority": replace(tls, trusted_ca_file=tls.cert_file),
    }[problem]

    def has_logged(start: str, text: str) -> bool:
        lines = (f"{line.getMessage()} {vars(line).get('error')}" for line in caplog.records)
        return any(line.startswith(start) and text in line for line in lines)

    async def scenario() -> None:
        urls = {n: (f"https://127.0.0.1:{port}",) for n, port in enumerate(free_ports(2), 1)}
        first = PeerTransport(0xC1, 1, tls=strict)
        second = PeerTransport(0xC1, 2, tls=replace(tls, cert_file=cert, key_file=key))
        for number, member in enumerate((first, second), 1):
            Recorder().connect(member)
            await member.listen(urls[number])
            member.set_peers(urls)
        await until(lambda: has_logged("rejected connection on peer endpoint", reason))
        await until(lambda: has_logged("cannot reach peer", "remote error: tls: bad certificate"))
        await until(lambda: has_logged("cannot reach peer", reason))
        await until(lambda: has_logged("rejected conn", "remote error: tls: bad certificate"))
        assert not second.reaches(1)
        await first.close()
        await second.close()

    asyncio.run(scenario())


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("openssl"), reason="there is no openssl")
@pytest.mark.parametrize("auto", [False, True], ids=["kubernetes.io", "auto"])
def test_peer_tls_is_turned_on_and_off_member_by_member(tmp_path: Path, auto: bool) -> None:
    """Each member also moves to a new port, and some need a snapshot."""
    maker = Maker(tmp_path)
    cert, key = maker.pair(RECIPE)
    files = [f"--peer-cert-file={cert}", f"--peer-key-file={key}"]
    trust = [f"--peer-trusted-ca-file={maker.trusted(RECIPE)}", "--peer-client-cert-auth"]
    steps = {"https": ["--peer-auto-tls"] if auto else files + trust, "http": []}
    flags = ["--snapshot-count=100", "--snapshot-catchup-entries=10"]
    with Cluster(3, tmp_path / "cluster", flags=flags) as cluster:
        cluster.start()
        lease = ok(cluster.etcdctl("lease", "grant", "3600")).split()[1]
        for scheme, number in itertools.product(steps, range(3)):
            status, url = cluster.status(number), f"{scheme}://127.0.0.1:{free_ports(1)[0]}"
            member = f"{status.header.member_id:x}"
            ok(cluster.etcdctl("member", "update", member, f"--peer-urls={url}"))
            cluster.stop(number)
            cluster.client(cluster.leader()).put(b"moved", url.encode())
            if number == 0:
                cluster.lose_log(cluster.leader(), status.raftIndex + 10)
            moved = f"--listen-peer-urls={url}", f"--initial-advertise-peer-urls={url}"
            cluster.launch(number, *moved, *steps[scheme])
            cluster.wait_ready(0, 1, 2)
            for each, endpoint in enumerate(cluster.endpoints):
                assert cluster.client(each).get(b"moved").kvs[0].value == url.encode()
                left = cluster.etcdctl("lease", "timetolive", lease, endpoints=[endpoint])
                assert "remaining" in ok(left)
        cluster.wait_equal_hashes()
        assert not any(logged(cluster, number, "Traceback") for number in range(3))
