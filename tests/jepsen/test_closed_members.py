"""Under ``kvstore chaos --kubernetes``, the members serve the run's clients and no other user's."""

import http.client
import json
import os
import socket
import ssl
import subprocess
from contextlib import closing, contextmanager

import pytest

from kvstore.client import Client
from kvstore.cluster.credentials.security import Certificates
from kvstore.cluster.proxies.rpcs import own_user
from kvstore.nemesis.driver import start_cluster
from kvstore.system import procfs
from kvstore.testing.chaos.plan import Plan
from tests.harness.etcd_programs import etcd_binary
from tests.harness.linux import only_on_linux

NOBODY = 65534
FILES = ("ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY")


@contextmanager
def started(directory, *, tls, size=1):
    """Yield the cluster, and the value of {urls} and the variables that a --check gets."""
    unused = dict.fromkeys(("patience_s", "seed", "seconds", "fault_s", "pause_s", "timeout_s"), 1)
    unused |= {"command": (), "check": "", "loop": False, "faults": (), "steps": None, "user": ""}
    plan = Plan(
        kubernetes=True, copies=1, size=size, cluster={"tls": tls}, directory=directory, **unused
    )
    with start_cluster(size, directory, [], **plan.cluster_options()) as cluster:
        endpoints = cluster.calls.endpoints("check")
        [urls], variables = plan.connect(cluster, endpoints, ["{urls}"], 0, {})
        yield cluster, urls.split(","), variables


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    with started(tmp_path_factory.mktemp("run"), tls=False, size=2) as running:
        yield running


@pytest.fixture
def foreign_socket(monkeypatch):
    """Return a function that makes a socket of another user. Only root can make a real one."""
    is_root = os.geteuid() == 0

    def make():
        sock = socket.socket()
        if is_root:
            os.fchown(sock.fileno(), NOBODY, -1)
        else:
            monkeypatch.setattr(own_user.os, "geteuid", lambda: -1)
        return sock

    return make


def port_of(endpoint):
    return int(endpoint.rpartition(":")[2])


def contexts(variables):
    """Return a TLS context without the run's certificate, and one with it."""
    anonymous, known = (ssl.create_default_context(cafile=variables[FILES[0]]) for _ in "ab")
    known.load_cert_chain(variables["ETCDCTL_CERT"], variables["ETCDCTL_KEY"])
    return anonymous, known


def answer(port, context=None, sock=None, request=("GET", "/version")):
    """Return an answer's JSON, or None after a refusal. Peer ports serve /version too."""
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as link:
        link.sock = sock or socket.socket()
        link.sock.settimeout(60)
        link.sock.connect(("127.0.0.1", port))
        try:
            if context:
                link.sock = context.wrap_socket(link.sock, server_hostname="127.0.0.1")
            link.request(*request)
            return json.load(link.getresponse())
        except ConnectionError, ssl.SSLError, http.client.HTTPException:
            return None


@pytest.mark.medium
def test_the_variable_has_no_scheme_and_all_urls_are_plain(run):
    _, urls, variables = run
    assert urls == [f"http://{each}" for each in variables["ETCDCTL_ENDPOINTS"].split(",")]
    for context in (None, *contexts(variables)):
        listed = answer(port_of(urls[0]), context, request=("POST", "/v3/cluster/member/list"))
        assert urls[:1] in [member.get("clientURLs") for member in listed["members"]]


@pytest.mark.medium
@pytest.mark.parametrize("unread", [(), FILES[1:], FILES], ids=["certificate", "TLS", "plain"])
def test_clients_work_with_or_without_the_certificate_variables(run, monkeypatch, unread):
    for name in {"ETCDCTL_ENDPOINTS", *FILES}.difference(unread):
        monkeypatch.setenv(name, run[2][name])
    with Client(timeout_s=60) as client:
        client.put("a", "b")
    etcdctl = [etcd_binary("etcdctl"), "--command-timeout=60s"]
    assert subprocess.check_output([*etcdctl, "del", "a"]) == b"1\n"
    subprocess.run([*etcdctl, "endpoint", "status", "--cluster"], check=True)


@pytest.mark.medium
def test_every_port_demands_the_runs_certificate_from_other_users(run, foreign_socket, tmp_path):
    cluster, urls, variables = run
    place = cluster.members[0].place
    ports = {place.client_port, place.peer_port, place.advertised_port, place.dialed_port}
    ports.add(port_of(urls[0]))
    anonymous, known = contexts(variables)
    other = Certificates(tmp_path, mutual=True).client
    _, unknown = contexts(variables | {"ETCDCTL_CERT": other.cert, "ETCDCTL_KEY": other.key})
    assert len(ports) == 5
    for port in ports:
        assert answer(port, known, foreign_socket())
        for context in (None, anonymous, unknown):
            assert answer(port, context, foreign_socket()) is None


@pytest.mark.medium
def test_a_process_of_the_run_may_belong_to_another_user(run, foreign_socket):
    sock = foreign_socket()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[sock.fileno()]):
        assert answer(port_of(run[1][0]), sock=sock)


@only_on_linux("finding a socket's owner")
def test_a_closed_socket_is_not_taken_for_one_of_root():
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as client:
            ends = client.getsockname(), server.getsockname()
            assert own_user._is_ours(*ends)
        assert not own_user._is_ours(*ends)


@pytest.mark.medium
def test_a_table_that_becomes_unreadable_lets_nobody_in(run, foreign_socket, monkeypatch):
    monkeypatch.setattr(procfs, "_read", lambda path: "")
    assert answer(port_of(run[1][0]), sock=foreign_socket()) is None


@pytest.mark.long
def test_with_tls_the_authority_is_enough_for_the_own_user(tmp_path, foreign_socket):
    with started(tmp_path, tls=True) as (_, [url], variables):
        assert variables["ETCDCTL_ENDPOINTS"] == f"https://127.0.0.1:{port_of(url)}" == url
        anonymous, known = contexts(variables)
        assert answer(port_of(url), anonymous)
        assert answer(port_of(url), known)
        assert answer(port_of(url)) is None
        assert answer(port_of(url), anonymous, foreign_socket()) is None


@pytest.mark.long
def test_plain_clients_work_where_the_system_does_not_name_their_user(tmp_path, monkeypatch):
    monkeypatch.setattr(procfs, "_read", lambda path: "")
    with started(tmp_path, tls=False) as (cluster, [url], _):
        assert not cluster.calls.own_user.recognisable
        assert answer(port_of(url))
        assert answer(cluster.members[0].place.peer_port) is None
