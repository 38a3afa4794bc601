"""A test that holds a fixture cluster cannot reach the developer's own cluster by accident."""

import pytest

from tests.harness.etcd_programs import etcd_binary

SUITE = """
import os, shlex, subprocess, pytest
from kvstore.client import Client, Unreachable

AT_IMPORT = Client()
MIRROR = AT_IMPORT.mirror("")
LEASE = AT_IMPORT.lease(10)
ON_PURPOSE = Client({own!r}, timeout_s=60, dial_timeout_s=60)

def etcdctl(*words):
    command = [{etcdctl!r}, "--dial-timeout=60s", *words]
    return subprocess.run(command, capture_output=True, text=True)

def test_the_default_client_and_child_processes_reach_the_fixture(shared_etcd):
    with Client() as client:
        client.put("a")
    assert etcdctl("put", "b", "1").stdout == "OK\\n"
    assert [entry.key for entry in shared_etcd.client().scan("")] == ["a", "b"]

def test_etcdctl_may_still_be_given_the_flag(shared_etcd):
    flag = "--endpoints=" + shared_etcd.endpoints[0]
    assert etcdctl(flag, "put", "a", "1").stdout == "OK\\n"
    subprocess.run(shlex.quote({etcdctl!r}) + f" {{flag}} get a | grep a", shell=True, check=True)
    subprocess.run([{etcdctl!r}, *flag.split("="), "get", "a"], env=dict(os.environ), check=True)

def test_the_other_clients_of_a_script_with_the_flag_keep_the_variable(shared_etcd):
    get = shlex.quote({etcdctl!r}) + " --dial-timeout=60s get a --endpoints " + {own!r}
    printed = subprocess.check_output(get + "; echo $ETCDCTL_ENDPOINTS", shell=True, text=True)
    assert printed == shared_etcd.endpoints[0] + "\\n"

@pytest.mark.parametrize("_", [0, pytest.param(1, marks=pytest.mark.etcd(environment=False))])
def test_a_client_that_was_made_at_import_raises(shared_etcd, _):
    for use in (lambda: AT_IMPORT.put("a"), lambda: AT_IMPORT.namespace("n").put("a"), MIRROR.copy):
        with pytest.raises(RuntimeError, match="not the cluster of this test's fixture"):
            use()
    assert ON_PURPOSE.get("a").count == 0

def test_a_lease_that_was_taken_at_import_is_still_renewed(shared_etcd):
    seen = [ON_PURPOSE.get_lease(LEASE.id).TTL]
    while len(seen) < 2 or seen[-1] <= seen[-2]:
        assert not LEASE.lost.wait(0.1)
        seen.append(ON_PURPOSE.get_lease(LEASE.id).TTL)

@pytest.mark.parametrize("test", [1, 2])
def test_the_client_of_an_earlier_test_keeps_its_shared_cluster(shared_etcd, test, kept=[]):
    kept.append(Client())
    kept[0].put("a")
    assert shared_etcd.client().get("a").count == 1
    for client in kept if test == 2 else ():
        client.close()

@pytest.mark.etcd(tls="mutual", users={{"app": "pw"}}, links=False)
def test_certificates_and_the_login_are_the_fixtures_too(etcd):
    with Client() as client:
        client.put("a")
    assert etcdctl("get", "a").stdout == etcdctl("--user=app:pw", "get", "a").stdout == "a\\n\\n"

def test_with_two_clusters_neither_is_guessed(etcd, shared_etcd):
    with Client(dial_timeout_s=0) as client, pytest.raises(Unreachable, match="several-clusters"):
        client.put("a")

@pytest.fixture
def early():
    yield Client(dial_timeout_s=0)
    assert os.environ["ETCDCTL_ENDPOINTS"] != {own!r}

def test_a_fixture_that_comes_first_reaches_nothing(early, shared_etcd):
    with early, pytest.raises(Unreachable, match="depend-on-its-fixture"):
        early.put("a")

class TestAnotherFixtureOfTheSameName:
    @pytest.fixture
    def etcd(self):
        return "the project's own"

    def test_it_is_left_alone(self, etcd):
        assert os.environ["ETCDCTL_ENDPOINTS"] == {own!r}

def test_a_test_may_set_the_variable_itself(monkeypatch, shared_etcd):
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", "127.0.0.1:1")

@pytest.mark.etcd(environment=False)
def test_the_marker_turns_it_off(shared_etcd):
    assert os.environ["ETCDCTL_ENDPOINTS"] == {own!r}

def test_afterwards_the_variables_are_back():
    ours = {{k: v for k, v in os.environ.items() if k.startswith("ETCDCTL_")}}
    assert (ours["ETCDCTL_ENDPOINTS"], ours["ETCDCTL_USER"]) == ({own!r}, "developer:secret")
    assert "ETCDCTL_CACERT" not in ours
    with AT_IMPORT, ON_PURPOSE:
        assert AT_IMPORT.get("a").count == len(MIRROR) == 0
"""


@pytest.mark.medium
def test_the_variables_lead_to_the_fixture_while_a_test_holds_it(
    pytester, monkeypatch, shared_etcd
):
    monkeypatch.setenv("ETCDCTL_USER", "developer:secret")
    monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", "60s")
    pytester.makepyfile(
        SUITE.format(etcdctl=str(etcd_binary("etcdctl")), own=shared_etcd.endpoints[0])
    )
    done = pytester.runpytest_inprocess("-p", "no:cacheprovider")
    done.assert_outcomes(passed=15)
    assert shared_etcd.client().get("", prefix=True).count == 0
