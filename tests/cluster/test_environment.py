"""What the fixtures, chaos and ``kvstore local`` start ignores the variables of a real cluster."""

import re
import socket

import pytest

from kvstore.cli.global_flags import FLAGS as CLIENT_FLAGS
from kvstore.cluster.processes.environment import child_environment
from kvstore.server.flags.deprecated import DEPRECATED_BY_ENV
from kvstore.server.flags.table import BY_ENV, Kind, Status
from kvstore.testing import Cluster
from tests.cli.local_process import local
from tests.harness.chaos import chaos_here
from tests.harness.etcd_programs import etcd_binary
from tests.harness.http_client import ask

SERVER = BY_ENV | DEPRECATED_BY_ENV
CLIENT = {f"ETCDCTL_{name.upper().replace('-', '_')}": flag for name, flag in CLIENT_FLAGS.items()}
NUMBERS = (Kind.INT, Kind.UINT, Kind.UINT32, Kind.DURATION)
TEXTS_THAT_TUNE = (
    "auto-compaction-retention",
    "backend-bbolt-freelist-type",
    "cipher-suites",
    "feature-gates",
    "log-package-levels",
)
NOT_TUNING = re.compile(
    "join|discovery|initial-cluster|force|bump|proxy|tracing|socket|rotation|^version"
    "|auto-tls|cert-auth|san-verification|unsafe"
)
"""Switches and numbers that concern other servers, shared ports, files, identities or syncs."""


def tunes(flag):
    """Judge a flag by the server's table, independently of the list under test."""
    names_nothing = flag.kind in (*NUMBERS, Kind.BOOL) or bool(flag.choices)
    return flag.name.endswith(TEXTS_THAT_TUNE) or (
        names_nothing and not NOT_TUNING.search(flag.name)
    )


def inherited(names, given=None, **options):
    with pytest.MonkeyPatch.context() as patch:
        for name in names:
            patch.setenv(name, "the caller's")
        environment = child_environment(given, **options)
    return {name for name in names if environment.get(name) == "the caller's"}


def test_a_member_inherits_the_flags_that_tune_and_no_others():
    tuning = {name for name, flag in SERVER.items() if tunes(flag)}
    with_effect = {name for name in tuning if SERVER[name].status is Status.IMPLEMENTED}
    assert inherited(SERVER) - tuning == set()
    assert with_effect - inherited(SERVER) == set()


def test_servers_and_tools_inherit_no_unknown_setting():
    unknown = [f"{tool}_NEW_FLAG" for tool in ("ETCD", "ETCD_EXPERIMENTAL", "ETCDCTL", "ETCDUTL")]
    others = ["NOTIFY_SOCKET", "KVSTORE_DASHBOARD_URL", "KUBECONFIG", "KUBERNETES_SERVICE_HOST"]
    needed = {"PATH", "GOGC", "ETCD_UNSUPPORTED_ARCH", "ETCD_BIN"}
    assert inherited([*unknown, *others, *CLIENT, *needed]) == needed


def test_variables_that_are_given_always_arrive():
    given = dict.fromkeys([*SERVER, *CLIENT, "NOTIFY_SOCKET"], "given")
    for under_test in (False, True):
        assert child_environment(given, under_test=under_test).items() >= given.items()


def test_the_users_program_loses_only_what_leads_to_another_cluster():
    tuning = {name for name, flag in CLIENT.items() if flag.default}
    tuning -= {"ETCDCTL_ENDPOINTS", "ETCDCTL_INSECURE_TRANSPORT"}
    kept = tuning | {"ETCD_PREFIX", "ETCDCTL_PATH", "KVSTORE_REPLAY"}
    of_a_pod = {"KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"}
    names, given = {*CLIENT, *kept, *of_a_pod}, {"ETCDCTL_ENDPOINTS": "given"}
    assert inherited(names, given, under_test=True) == kept | of_a_pod
    assert inherited(names, given | {"KUBECONFIG": "given"}, under_test=True) == kept


def every_variable(real, folder):
    """Aim every setting that does not tune at a cluster or into a folder."""
    url, peer = real.client_urls[0], real.members[0].peer_url
    variables = {name: str(folder / name) for name, flag in CLIENT.items() if not flag.default}
    by_kind = {Kind.BOOL: "true", Kind.URLS: url}
    for name, flag in SERVER.items():
        if not tunes(flag):
            variables[name] = by_kind.get(flag.kind, str(folder / name))
    variables |= dict.fromkeys(("ETCD_JOIN", "ETCD_DISCOVERY_ENDPOINTS", "ETCDCTL_ENDPOINTS"), url)
    return variables | {"ETCD_INITIAL_CLUSTER": f"m0={peer}", "ETCD_DATA_DIR": str(folder)}


def of_a_pod(real, folder):
    """All variables together would stop a member at its start. With these it would do harm."""
    return {"ETCD_JOIN": real.client_urls[0], "ETCD_WAL_DIR": str(folder / "wal")}


@pytest.fixture
def beside_a_real_cluster(request, tmp_path_factory, monkeypatch):
    """Set the variables, and check afterwards that nothing has followed them."""
    folder, sockets = tmp_path_factory.mktemp("real"), tmp_path_factory.mktemp("s")
    with (
        Cluster(1, tmp_path_factory.mktemp("real"), links=False) as real,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd,
    ):
        real.start()
        real.client().put("precious", "1")
        systemd.bind(str(sockets / "n"))
        variables = getattr(request, "param", every_variable)(real, folder)
        variables |= {"NOTIFY_SOCKET": systemd.getsockname(), "ETCD_MAX_TXN_OPS": "777"}
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield
        assert len(real.client().members()) == 1
        assert real.status(0).header.revision == 2
        assert [entry.key for entry in real.client().scan("")] == ["precious"]
        assert not list(folder.iterdir())
        with pytest.raises(BlockingIOError):
            systemd.recv(100, socket.MSG_DONTWAIT)


def noticed(log):
    """Return the variables that a member has logged as used, overridden or unknown."""
    return set(re.findall(r"\bETCD_[A-Z_]+", log.read_text())) & SERVER.keys()


SUITE = """
from kvstore.client import Client

def test_a_write(shared_etcd):
    with Client(timeout_s=60) as client:
        client.put("a")
    assert "ETCD_MAX_TXN_OPS" in shared_etcd.members[0].log_path.read_text()

def test_the_cluster_was_emptied(shared_etcd):
    assert not list(shared_etcd.client().scan(""))
"""


@pytest.mark.medium
@pytest.mark.parametrize("beside_a_real_cluster", [every_variable, of_a_pod], indirect=True)
def test_a_fixture_leaves_a_real_cluster_alone(beside_a_real_cluster, pytester):
    pytester.makepyfile(SUITE)
    pytester.runpytest_inprocess("-p", "no:cacheprovider").assert_outcomes(passed=2)


@pytest.mark.long
def test_etcd_and_its_restore_leave_a_real_cluster_alone(beside_a_real_cluster, tmp_path):
    with Cluster(1, tmp_path, program=[etcd_binary("etcd")]) as cluster:
        cluster.start()
        cluster.rollback(cluster.snapshot())
        assert noticed(cluster.members[0].log_path) == {"ETCD_MAX_TXN_OPS"}


@pytest.mark.long
def test_kvstore_local_leaves_a_real_cluster_alone(beside_a_real_cluster, tmp_path):
    with local(tmp_path, "--size=1", "--data-dir=data") as cluster:
        cluster.read_until("Ctrl-C stops")
        assert re.search(r"The members ignore .*ETCD_JOIN,", cluster.printed)
        assert "ETCD_MAX_TXN_OPS" not in cluster.printed
        dashboard = re.search(r"http://127.0.0.1:(\d+)/\?token", cluster.printed)
        assert ask(int(dashboard[1]), "/").status < 500
    assert noticed(tmp_path / "data/infra1.log") == {"ETCD_MAX_TXN_OPS"}


@pytest.mark.long
def test_chaos_leaves_a_real_cluster_alone(beside_a_real_cluster, tmp_path):
    options = ("--size=1", "--steps=delay@1", "--loop", "--check=kvstore del precious")
    program = (etcd_binary("etcdctl"), "--command-timeout=60s", "put", "a", "b")
    code, output = chaos_here(tmp_path / "out", *options, "--", *program)
    assert code == 0, output
    assert noticed(tmp_path / "out/members/m0.log") == {"ETCD_MAX_TXN_OPS"}
