"""The clusters of the hunts. They run kvstore, or etcd if ``E2E_PROGRAM=etcd``."""

import pytest

from tests.harness.cluster import Cluster, graduated_flag, reference_under_test


def new_cluster(size, directory, *, compaction_batch=0, links=False):
    """Return a cluster that has not been started yet.

    Args:
        compaction_batch: revisions that one step of a compaction examines; 0 for the default.
        links: put proxies between the members.
    """
    flags = ["--snapshot-count=100", "--logger=zap"]
    if not reference_under_test():  # etcd 3.4 and 3.5 always keep 5000 entries
        flags.append("--snapshot-catchup-entries=10")
    if compaction_batch:
        flags.append(graduated_flag("compaction-batch-limit", compaction_batch))
    return Cluster(size, directory, flags=flags, links=links)


def repeated(thorough, brief=1):
    """Give a costly hunt its number of `tries`. Every run of CI can afford the brief case."""
    return pytest.mark.parametrize("tries", [brief, thorough], ids=["brief", "thorough"])
