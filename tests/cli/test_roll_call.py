"""A command with ``--cluster`` succeeds only if it has reached every member."""

import pytest

from kvstore.testing import Cluster
from tests.cli.here import kvstore, run_here
from tests.harness.hosts import Hosts, start_all, unused_url

pytestmark = pytest.mark.medium
COMMANDS = ("endpoint health", "endpoint status", "endpoint hashkv", "defrag")


def errors(host):
    """Return what the commands have failed with; "" for a success."""
    flags = ["--cluster", f"--endpoints={host.endpoint}", "--command-timeout=60s"]
    results = [run_here([*command.split(), *flags], {}) for command in COMMANDS]
    assert all(bool(done.returncode) == bool(done.stderr) for done in results)
    return [done.stderr for done in results]


def test_a_member_is_missed_only_if_it_answers_at_none_of_its_urls(tmp_path):
    with Hosts(tmp_path) as hosts:
        m1, m2 = hosts.founders(2)
        m2.flags.append(f"--advertise-client-urls=http://{m1.endpoint}")
        start_all(m1, m2)
        missed = f"member {m1.id_of(m2):x}"
        assert all(missed in text and "another member answers" in text for text in errors(m1))
        m2.stop()
        m2.start(f"--advertise-client-urls=http://{m1.endpoint},http://{m2.endpoint}").serves()
        m1.answers()
        assert not any(errors(m1))


def test_a_member_that_has_not_started_is_missed(tmp_path):
    with Hosts(tmp_path) as hosts:
        [host] = hosts.cluster(1)
        host.client.add_member(unused_url(), learner=True)
        assert all("it has not started yet" in text for text in errors(host))


def test_a_member_that_a_password_must_not_reach_is_missed(tmp_path):
    plain = unused_url()
    flags = [f"--advertise-client-urls={plain}"]
    with Cluster(2, tmp_path, flags=flags, links=False, tls=True, users={}) as cluster:
        cluster.start()
        login = f"--cacert={cluster.tls.cacert} --user=root:{cluster.root_password}"
        for command in COMMANDS:
            done = kvstore(cluster, f"{command} --cluster {login}")
            assert done.returncode == 1
            assert done.stderr.count(f"would travel without TLS to {plain!r}") == 1
