"""Test clusters with TLS and users."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.client import Tls
from kvstore.testing import Cluster, User
from tests.harness.etcdctl import run_etcdctl

DEADLINE_S = 40.0
USERS = {"ops": "pw", "app": User("sécret", read=["app/", b"config/"], write="app/")}


@pytest.fixture(scope="module")
def secure(program: Sequence[str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("secure")
    with Cluster(1, directory, program=program, tls=True, users=USERS) as cluster:
        cluster.start()
        yield cluster


def etcdctl(cluster: Cluster, *args: str) -> str:
    tls = cluster.tls or Tls()
    files = [
        f"--{name}={path}" for name in ("cacert", "cert", "key") if (path := getattr(tls, name))
    ]
    patience = [f"--{name}-timeout={DEADLINE_S}s" for name in ("dial", "command")]
    done = run_etcdctl([*files, *patience, *args], cluster.client_urls, None, DEADLINE_S)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.medium
def test_users_have_the_permissions_that_were_asked_for(secure: Cluster) -> None:
    secure.client().put(b"config/a", b"1")
    secure.client(user="ops").put(b"other", b"2")
    app = secure.client(0, user="app")
    app.put(b"app/a", b"3")
    assert [app.get(key).kvs[0].value for key in (b"config/a", b"app/a")] == [b"1", b"3"]
    for call, key in ((app.put, b"config/a"), (app.get, b"other"), (app.put, b"app0")):
        with pytest.raises(grpc.RpcError, match="permission denied"):
            call(key)
    with pytest.raises(grpc.RpcError, match="user name is empty"):
        secure.client(user="").get(b"app/a")
    with pytest.raises(ValueError, match="'bob' is not among the cluster's users"):
        secure.client(user="bob")


@pytest.mark.medium
def test_other_clients_connect_with_the_urls_and_files(secure: Cluster) -> None:
    assert secure.client_urls == [f"https://{secure.endpoints[0]}"]
    assert etcdctl(secure, "--user=root:root", "user", "list").split() == ["app", "ops", "root"]


@pytest.mark.long
def test_members_restart_and_join_with_tls_and_users(secure: Cluster) -> None:
    secure.kill(0)
    secure.start(0)
    added = secure.add_member(learner=True)
    assert secure.status(added, DEADLINE_S).isLearner
    assert (secure.leader(), secure.followers()) == (0, [added])
    secure.remove_member(added)


@pytest.mark.medium
@pytest.mark.parametrize("tls", [False, pytest.param("mutual", marks=pytest.mark.long)])
def test_probes_need_no_password(program: Sequence[str], tmp_path: Path, tls: Any) -> None:
    with Cluster(1, tmp_path, program=program, tls=tls) as cluster:
        cluster.start()
        etcdctl(cluster, "user", "add", "root:unknown")
        etcdctl(cluster, "auth", "enable")
        cluster.kill(0)
        cluster.start(0)
        assert cluster.leader() == 0
        cluster.root_password = "unknown"
        assert cluster.status(0, DEADLINE_S).leader
        assert cluster.client().put(b"k").header.revision == 2


@pytest.mark.medium
def test_mutual_tls_demands_a_certificate(program: Sequence[str], tmp_path: Path) -> None:
    with Cluster(1, tmp_path, program=program, tls="mutual", users=USERS) as cluster:
        cluster.start()
        assert cluster.client(user="app").put(b"app/k").header.revision == 2
        with pytest.raises(grpc.RpcError) as refused:
            cluster.client(tls=Tls(cluster.tls.cacert), dial_timeout_s=0.2).get(b"k")
        assert refused.value.code() is grpc.StatusCode.UNAVAILABLE


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"tls": "yes"}, "tls: expected False, True or 'mutual', not 'yes'"),
        ({"users": ["root"]}, "users: expected a dict"),
        ({"users": {"": "pw"}}, "users: '' is not a user name"),
        ({"users": {"app": 1234}}, "users: the password of 'app'"),
        ({"users": {"root": User("pw", read="a")}}, "users: root cannot be restricted"),
        ({"program": "etcd"}, r"program: expected a list, such as \['etcd'\]"),
        ({"flags": "--debug"}, "flags: expected a list"),
    ],
)
def test_a_bad_option_is_named(tmp_path: Path, options: dict[str, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        Cluster(1, tmp_path, **options)
