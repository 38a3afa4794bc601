"""``kvstore monitor`` during a rolling upgrade from the last release without it."""

from kvstore.testing import Cluster
from tests.dashboard.calls.running import monitor, run
from tests.upgrade.versions import PRESENT


def test_the_monitor_names_the_members_that_lack_it_and_follows_their_upgrade(unpacked, tmp_path):
    with Cluster(3, tmp_path, links=False) as cluster:
        for member in cluster.members:
            unpacked("0.12.0").give_to(member)
        cluster.start()
        refused = run(cluster.endpoints)
        assert refused.returncode == 1
        assert "the server lacks this feature" in refused.stderr

        def upgrade(number):
            cluster.stop(number)
            PRESENT.give_to(cluster.members[number])
            cluster.start(number)

        upgrade(0)
        with monitor(cluster.endpoints) as running:
            running.wait_for("m1 is missing: the server lacks this feature")
            upgrade(1)
            running.wait_for("m1 is monitored now")
            assert running.stop()["missing"] == ["m1", "m2"]
