"""Real members that have founded an empty cluster stop once a founder returns with the data."""

import urllib.error
import urllib.request

import pytest

from kvstore.cli.main import main
from kvstore.client import ClientError
from tests.harness.hosts import READY, VOTES, WAIT_S, start_all
from tests.harness.returning_founder import STOPPED, assert_stopped, founded_anew

pytestmark = pytest.mark.medium


def test_the_stop_lasts_until_the_operator_keeps_the_new_cluster(hosts):
    m1, m2, m3 = founded_anew(hosts.cluster(3))
    watch = m1.client.watch("k")
    assert next(watch).created
    m3.start().logs("while this member was away with the older data")
    assert_stopped(m1, m2)
    with pytest.raises(ClientError, match="returned with older data"):
        next(watch)
    for page in ("health", "readyz"):
        with pytest.raises(urllib.error.HTTPError, match="503") as failed:
            urllib.request.urlopen(f"http://{m1.endpoint}/{page}", timeout=WAIT_S)
        failed.value.close()
    assert "--force-new-cluster" not in m1.reports("returned with older data", "how to choose")

    for host in (m1, m2, m3):
        host.kill()
    for host in (m1.start(), m2.start()):
        assert f"{STOPPED}, because" in host.logs(READY).logs(STOPPED).log()
    assert_stopped(m1, m2)

    m3.unmount()
    assert main(["alarm", "disarm", f"--endpoints={m1.endpoint}"]) == 0
    assert m1.client.value("new") == "1"
    assert m3.join(m1).serves().client.put("later", "1")
    assert [host.answers().client.value("new") for host in (m1, m2, m3)] == ["1"] * 3


@pytest.mark.long
@pytest.mark.parametrize("disks", ["mounted again", "lost"])
def test_the_operator_can_keep_the_older_data(hosts, disks):
    m1, m2, m3 = founded_anew(hosts.cluster(3))
    m3.start()
    assert_stopped(m1, m2)
    if disks == "lost":
        m1.wipe(), m2.wipe(), m3.stop()
        m3.start("--force-new-cluster").serves()
        for host in (m1, m2):
            host.join(m3).logs(VOTES)
    else:
        m1.mount(), m2.mount()
        start_all(m1, m2)
    assert [host.answers().client.value("old") for host in (m1, m2, m3)] == ["1"] * 3
    assert m1.client.put("later", "1")


@pytest.mark.long
def test_root_can_choose_in_a_cluster_with_users(hosts):
    m1, m2, m3 = founded_anew(hosts.cluster(3))
    at_m1 = f"--endpoints={m1.endpoint}"
    for words in ("user add root:secret", "user grant-role root root", "auth enable"):
        assert main([*words.split(), at_m1]) == 0
    m3.start()
    m1.logs(STOPPED), m2.logs(STOPPED)
    assert main(["get", "new", at_m1, "--user=root:secret"]) != 0
    m3.unmount()
    assert main(["alarm", "disarm", at_m1, "--user=root:secret"]) == 0
    assert main(["put", "later", "1", at_m1, "--user=root:secret"]) == 0


@pytest.mark.long
def test_the_wiped_founders_can_join_older_data_that_has_a_quorum_of_its_own(hosts):
    members = m1, m2, m3 = hosts.cluster(3)
    added = [hosts.new(name).join(m3).logs(VOTES) for name in ("m4", "m5")]
    for host in added:
        host.kill()
    founded_anew(members)
    start_all(m3, *added)
    assert_stopped(m1, m2)
    m1.wipe(), m2.wipe()
    for host in (m1, m2):
        assert host.join(m3, "--join-replace").logs(VOTES).client.value("old") == "1"


@pytest.mark.long
def test_the_stop_works_between_peers_with_tls(hosts):
    members = m1, m2, m3 = hosts.founders(3)
    for host in members:
        host.peer_url = host.peer_url.replace("http:", "https:")
        host.flags = [host.flags[0].replace("http:", "https:"), "--peer-auto-tls"]
    founded_anew(start_all(*members))
    m3.start()
    assert_stopped(m1, m2)
