"""Three members with TLS, certificates of `kvstore certs`, users and roles: what clients see of it.

The clients are the real etcdctl, and grpcio with all members in one target. The users and the
snapshots are compared with a real etcd that has the same certificates (``ETCD_BIN`` names it).
"""

import itertools
import re
import ssl
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kvstore.api import errors
from kvstore.client import Rpcs
from kvstore.client.channels import dial
from kvstore.client.credentials import TlsFiles
from kvstore.cluster.credentials.certs import PEER, SERVER, Folder
from kvstore.cluster.processes.launch import START_S, wait_until
from kvstore.pb import rpc_pb2
from kvstore.tls.certificates import CLIENT_USAGE, PEER_USAGE, YEAR, Authority, Pair
from tests.harness.cluster import reference_under_test
from tests.harness.etcd_programs import etcd_binary
from tests.harness.etcdctl import error, ok
from tests.harness.secure import HERE, PASSWORD, SecureCluster, make
from tests.harness.snapshots import ETCDUTL, restore, restore_here, save
from tests.server.auth.matrix_world import FAST_LOGIN

pytestmark = pytest.mark.skipif(reference_under_test(), reason="compares this project with etcd")

ETCD = (etcd_binary("etcd"),)
CALL_S = 20.0
PAUSE_S = 0.01
"""Between two writes of an application."""
APP = f"--user=app:{PASSWORD}"
ROOT = f"--user=root:{PASSWORD}"


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Folder:
    return make(tmp_path_factory.mktemp("tls") / "certs")


@pytest.fixture(scope="module")
def cluster(
    certificates: Folder, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[SecureCluster]:
    """Three members with users. Whoever disables authentication enables it again."""
    flags = ["--bcrypt-cost=5", "--snapshot-count=100", "--snapshot-catchup-entries=10"]
    folder = tmp_path_factory.mktemp("cluster")
    with SecureCluster(3, folder, certificates, *flags) as running:
        running.start()
        running.add_users()
        yield running


# Clients under load.


@dataclass
class Load:
    """What clients have seen that write and read all the time.

    Attributes:
        written: keys whose put was acknowledged.
        repeated: refusals that client libraries answer with a new login and another try.
        failed: all other errors.
    """

    written: list[bytes] = field(default_factory=list)
    repeated: Counter[str] = field(default_factory=Counter)
    failed: list[str] = field(default_factory=list)

    def goes_on(self, calls: int = 50) -> None:
        """Wait until some more calls have succeeded."""
        goal = len(self.written) + calls
        wait_until(lambda: self.failed or len(self.written) >= goal, START_S, "the load goes on")
        assert not self.failed


LOG_IN_AGAIN = {
    status.message
    for status in (errors.USER_EMPTY, errors.INVALID_AUTH_TOKEN, errors.AUTH_OLD_REVISION)
}


class Application:
    """An application on grpcio, with all members in one target and gRPC's default retries.

    It has a certificate. If it also has a password, it logs in again when etcd's own client does.
    """

    def __init__(self, cluster: SecureCluster, certificate: str, password: str = "") -> None:
        options = [
            ("grpc.lb_policy_name", "round_robin"),
            ("grpc.ssl_target_name_override", "localhost"),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.enable_http_proxy", 0),
        ]
        credentials = TlsFiles(cluster.folder.of_user(certificate)).credentials()
        self.channel = dial(grpc, "ipv4:" + ",".join(cluster.endpoints), credentials, options)
        self._rpcs = Rpcs(self.channel)
        self._password = password
        self._metadata: tuple[tuple[str, str], ...] = ()

    def log_in(self) -> None:
        """Get a token, and keep the old one while authentication is disabled."""
        request = rpc_pb2.AuthenticateRequest(name="app", password=self._password)
        try:
            token = self._rpcs["Auth/Authenticate"](request, timeout=CALL_S).token
            self._metadata = (("token", token),)
        except grpc.RpcError as refused:
            if refused.details() != errors.AUTH_NOT_ENABLED.message:
                raise

    def call(self, load: Load, name: str, request: Any) -> Any:
        while True:
            try:
                return self._rpcs[name](request, timeout=CALL_S, metadata=self._metadata)
            except grpc.RpcError as refused:
                if not self._password or refused.details() not in LOG_IN_AGAIN:
                    raise
                load.repeated[refused.details()] += 1
                self.log_in()

    def work(self, load: Load, name: str, stop: threading.Event) -> None:
        """Write new keys and read them until `stop`, or until a call fails."""
        try:
            if self._password:
                self.log_in()
            for number in itertools.count():
                if stop.wait(PAUSE_S):
                    return
                key = f"app/{name}/{number}".encode()
                self.call(load, "KV/Put", rpc_pb2.PutRequest(key=key))
                load.written.append(key)
                (found,) = self.call(load, "KV/Range", rpc_pb2.RangeRequest(key=key)).kvs
                if found.version != 1:
                    load.failed.append(f"{key!r} was refused, and written even so")
        except grpc.RpcError as failure:
            load.failed.append(f"{name}: {failure.code()} {failure.details()}")


@contextmanager
def working(cluster: SecureCluster, name: str) -> Iterator[Load]:
    """Let applications work, two known by their certificate and two by their password."""
    load, stop = Load(), threading.Event()
    by_name = [Application(cluster, "app") for _ in range(2)]
    by_password = [Application(cluster, "nobody", PASSWORD) for _ in range(2)]
    with ThreadPoolExecutor(4) as pool:
        for number, application in enumerate([*by_name, *by_password]):
            pool.submit(application.work, load, f"{name}{number}", stop)
        try:
            load.goes_on()
            yield load
            load.goes_on()
        finally:
            stop.set()
    for application in [*by_name, *by_password]:
        application.channel.close()
    assert not load.failed
    found = cluster.client(0).prefix(f"app/{name}".encode(), keys_only=True)
    assert {kv.key for kv in found.kvs} >= set(load.written)


# Users, and who may do what.

COMMANDS = f"""
auth enable
user add root:{PASSWORD}
user add root:{PASSWORD}
user add app:{PASSWORD}
user add nobody --no-password
user list
role add app
role add app
role grant-permission app readwrite --prefix app/
role grant-permission app read config
role grant-permission app write from to
role grant-permission app read --from-key zzz
role get app
role list
user grant-role app app
user grant-role app missing
user get app
user get app --detail
user get missing
auth status
auth enable
{ROOT} auth status
{ROOT} user list
{APP} user list
{APP} user get app
{APP} role get app
{APP} put app/one 1
{APP} get app/one
{APP} get config
{APP} put config 1
{APP} get app --prefix
{APP} del app/ --prefix
--user=app:wrong get app/one
--user=missing:{PASSWORD} get app/one
--user=nobody: get app/one
{ROOT} user passwd app --interactive=false < new
{APP} get app/one
--user=app:new get app/one
{ROOT} user add late --interactive=false < word
{ROOT} role revoke-permission app config
--user=app:new get config
{ROOT} user revoke-role app app
{ROOT} user revoke-role app app
--user=app:new get app/one
{ROOT} role delete app
{ROOT} role delete root
{ROOT} user delete app
{ROOT} user delete root
{ROOT} auth disable
user list
role list
"""
"""Commands of etcdctl. What follows ``<`` is typed in."""


def outcomes(cluster: SecureCluster) -> list[tuple[str, int, str, str]]:
    """Return how each of `COMMANDS` ends: what is printed, and the last line of the errors."""
    cluster.start()
    found = []
    for line in COMMANDS.strip().splitlines():
        command, _, typed = line.partition(" < ")
        done = cluster.etcdctl(
            *command.split(), endpoints=cluster.endpoints[-1:], input=f"{typed}\n"
        )
        last = done.stderr.splitlines()[-1:] if done.returncode else []
        found.append((command, done.returncode, done.stdout, "".join(last)))
    return found


@pytest.mark.long
def test_etcdctl_manages_users_and_roles_as_with_etcd(certificates: Folder, tmp_path: Path) -> None:
    """Each command of `user`, `role` and `auth` prints the same, and so does each refusal."""
    with (
        SecureCluster(3, tmp_path / "ours", certificates, FAST_LOGIN) as ours,
        SecureCluster(1, tmp_path / "etcd", certificates, FAST_LOGIN, program=ETCD) as etcd,
        ThreadPoolExecutor(2) as pool,
    ):
        found, expected = pool.map(outcomes, (ours, etcd))
    assert found == expected


def test_a_certificate_tells_which_user_connects(cluster: SecureCluster) -> None:
    app = cluster.folder.client_flags("app")
    ok(cluster.etcdctl(*app, "put", "app/known", "by name"))
    assert ok(cluster.etcdctl(*app, "get", "app/known")) == "app/known\nby name\n"
    denied = f"Error: {errors.PERMISSION_DENIED.message}"
    assert error(cluster.etcdctl(*app, "get", "other")) == denied
    nobody = cluster.folder.client_flags("nobody")
    assert error(cluster.etcdctl(*nobody, "get", "app/known")) == denied
    assert ok(cluster.etcdctl(*nobody, APP, "get", "app/known")) == "app/known\nby name\n"


def test_a_token_is_good_at_every_member_at_once(cluster: SecureCluster) -> None:
    login = rpc_pb2.AuthenticateRequest(name="app", password=PASSWORD)
    request = rpc_pb2.PutRequest(key=b"app/token")
    members = [cluster.client(number).rpcs for number in range(3)]
    for asked, used in itertools.permutations(members * 2, 2):
        token = asked["Auth/Authenticate"](login, timeout=CALL_S).token
        used["KV/Put"](request, timeout=CALL_S, metadata=(("token", token),))


def test_an_unused_token_ends(certificates: Folder, tmp_path: Path) -> None:
    with SecureCluster(1, tmp_path, certificates, "--auth-token-ttl=1", FAST_LOGIN) as cluster:
        cluster.start()
        cluster.add_users()
        login = rpc_pb2.AuthenticateRequest(name="app", password=PASSWORD)
        rpcs = cluster.client(0).rpcs
        token = rpcs["Auth/Authenticate"](login, timeout=CALL_S).token

        def ended() -> bool:
            request = rpc_pb2.RangeRequest(key=b"app/")
            try:
                rpcs["KV/Range"](request, timeout=CALL_S, metadata=(("token", token),))
            except grpc.RpcError as refused:
                return bool(refused.details() == errors.INVALID_AUTH_TOKEN.message)
            return False

        wait_until(ended, START_S, "the token has ended", poll_s=1.5)  # each use renews it


@pytest.mark.long
def test_authentication_is_switched_under_load(cluster: SecureCluster) -> None:
    """No call is lost, none is refused for good, and none that was refused has an effect."""
    with working(cluster, "switched") as load:
        for _ in range(3):
            ok(cluster.etcdctl(ROOT, "auth", "disable"))
            load.goes_on()
            ok(cluster.etcdctl("auth", "enable"))
            load.goes_on()
    assert load.repeated


@pytest.mark.long
def test_members_restart_one_by_one_while_users_work(cluster: SecureCluster) -> None:
    """Tokens end with the member that restarts, so some clients must log in again."""
    with working(cluster, "rolling") as load:
        for number in range(3):
            cluster.stop(number)
            cluster.start(number)
            load.goes_on()
    assert load.repeated.keys() <= LOG_IN_AGAIN


def test_a_member_that_was_away_gets_users_by_snapshot(cluster: SecureCluster) -> None:
    away = cluster.followers()[0]
    leader = cluster.leader()
    cluster.client(leader).put(b"large", b"x" * 1_000_000)
    last = cluster.status(away).raftIndex
    cluster.stop(away)
    ok(cluster.etcdctl(ROOT, "user", "add", "late:word", endpoints=[cluster.endpoints[leader]]))
    ok(cluster.etcdctl(ROOT, "user", "grant-role", "late", "app"))
    cluster.lose_log(leader, last)
    cluster.start(away)
    assert "sending a snapshot" in cluster.members[leader].log_path.read_text()
    only = [cluster.endpoints[away]]
    late = "--user=late:word"
    ok(cluster.etcdctl(late, "put", "app/late", "1", endpoints=only))
    refused = cluster.etcdctl(late, "get", "large", endpoints=only)
    assert error(refused) == f"Error: {errors.PERMISSION_DENIED.message}"


# Tokens that are signed.


def by_openssl(path: Path) -> str:
    """Make a key as etcd's documentation does."""
    command = ["openssl", "genrsa", "-out", str(path), "2048"]
    subprocess.run(command, check=True, capture_output=True)
    return "RS256"


def by_cryptography(path: Path) -> str:
    key = ec.generate_private_key(ec.SECP256R1())
    path.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return "ES256"


@pytest.mark.parametrize(
    "make_key", [by_openssl, pytest.param(by_cryptography, marks=pytest.mark.long)]
)
@pytest.mark.long
def test_a_signed_token_outlives_all_members(
    make_key: Callable[[Path], str], certificates: Folder, tmp_path: Path
) -> None:
    key = tmp_path / "jwt.pem"
    flag = f"--auth-token=jwt,sign-method={make_key(key)},priv-key={key},ttl=10m"
    with SecureCluster(3, tmp_path / "cluster", certificates, flag, FAST_LOGIN) as cluster:
        cluster.start()
        cluster.add_users()
        login = rpc_pb2.AuthenticateRequest(name="app", password=PASSWORD)
        token = cluster.client(0).rpcs["Auth/Authenticate"](login, timeout=CALL_S).token
        cluster.kill()
        cluster.start()
        for number in range(3):
            put = cluster.client(number).rpcs["KV/Put"]
            metadata = (("token", token),)
            put(rpc_pb2.PutRequest(key=b"app/signed"), timeout=CALL_S, metadata=metadata)
            with pytest.raises(grpc.RpcError, match=errors.PERMISSION_DENIED.message):
                put(rpc_pb2.PutRequest(key=b"other"), timeout=CALL_S, metadata=metadata)


# Snapshots.


def users_of(cluster: SecureCluster) -> list[str]:
    """Return what etcdctl tells root about users and roles, and check what app may do."""
    app = cluster.folder.client_flags("app")
    ok(cluster.etcdctl(APP, "put", "app/moved", "1"))
    ok(cluster.etcdctl(*app, "get", "app/moved"))
    denied = f"Error: {errors.PERMISSION_DENIED.message}"
    assert error(cluster.etcdctl(APP, "get", "other")) == denied
    assert error(cluster.etcdctl("--user=app:wrong", "get", "app/moved")).startswith("Error: ")
    questions = [["user", "list"], ["role", "list"], ["auth", "status"]]
    questions += [["user", "get", "app", "--detail"], ["role", "get", "app"]]
    return [ok(cluster.etcdctl(ROOT, *question)) for question in questions]


@pytest.mark.long
def test_users_move_to_etcd_and_back(
    cluster: SecureCluster, certificates: Folder, tmp_path: Path
) -> None:
    """With their passwords and permissions, and authentication stays enabled."""
    expected = users_of(cluster)
    saved = save(cluster, 0, tmp_path / "ours.db")
    assert set(re.findall(rb"\$2[ab]\$(\d\d)\$", saved.read_bytes())) == {b"05"}
    with SecureCluster(1, tmp_path / "etcd", certificates, program=ETCD) as etcd:
        restore(ETCDUTL, saved, etcd)
        etcd.start()
        assert users_of(etcd) == expected
        ok(etcd.etcdctl(ROOT, "user", "add", "foreign:word"))
        ok(etcd.etcdctl(ROOT, "user", "grant-role", "foreign", "app"))
        changed = users_of(etcd)
        back = save(etcd, 0, tmp_path / "etcd.db")
    for name, snapshot, users in (("same", saved, expected), ("back", back, changed)):
        with SecureCluster(1, tmp_path / name, certificates) as ours:
            restore_here(snapshot, ours)
            ours.start()
            assert users_of(ours) == users


# Certificates that end.


def issue_expired(folder: Folder, name: str) -> None:
    """Replace a certificate by one that ended a minute ago."""
    authority = Authority(Pair(*(path.read_bytes() for path in folder.files("ca"))))
    then = datetime.now(UTC) - YEAR - timedelta(minutes=1)
    hosts, usages = (HERE, PEER_USAGE) if name in (SERVER, PEER) else ((), CLIENT_USAGE)
    common_name = name.removeprefix("client-")
    authority.issue(common_name, hosts, usages, then, 1).write(*folder.files(name))


@pytest.mark.long
def test_certificates_end_and_are_renewed_under_load(tmp_path: Path) -> None:
    """Connections live on, new ones are refused, and new files need no restart."""
    folder = make(tmp_path / "certs")
    authority = str(folder.files("ca")[0])
    with SecureCluster(3, tmp_path / "cluster", folder, FAST_LOGIN) as cluster:
        cluster.start()
        cluster.add_users()
        places = [("127.0.0.1", member.place.client_port) for member in cluster.members]
        places += [("127.0.0.1", member.place.peer_port) for member in cluster.members]
        with working(cluster, "renewed") as load:
            for name in (SERVER, PEER, "client-app"):
                issue_expired(folder, name)
            for place in places:
                with pytest.raises(ssl.SSLCertVerificationError, match="certificate has expired"):
                    ssl.get_server_certificate(place, ca_certs=authority)
            load.goes_on()
            expired = folder.files("client-app")[0].read_bytes()
            make(folder.path, force=True)
            shown = {ssl.get_server_certificate(place, ca_certs=authority) for place in places}
            assert shown == {folder.files(name)[0].read_text() for name in (SERVER, PEER)}
            assert folder.files("client-app")[0].read_bytes() != expired
            load.goes_on()
            cluster.stop(0)
            cluster.start(0)
            ok(cluster.etcdctl(*folder.client_flags("app"), "put", "app/after", "1"))


def test_a_client_whose_certificate_has_ended_is_refused(
    cluster: SecureCluster, tmp_path: Path
) -> None:
    mine = Folder(tmp_path)
    for old, new in zip(cluster.folder.files("ca"), mine.files("ca"), strict=True):
        new.write_bytes(old.read_bytes())
    issue_expired(mine, "client-app")

    def refusal_is_logged() -> bool:
        """etcdctl tries until its timeout, which on a busy machine may pass before a handshake."""
        done = cluster.etcdctl(*mine.client_flags("app"), "get", "app/one", "--command-timeout=1s")
        assert done.returncode != 0
        return any("certificate has expired" in m.log_path.read_text() for m in cluster.members)

    wait_until(refusal_is_logged, 60, "a member says why it refuses")
