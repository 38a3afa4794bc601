"""Two versions in one cluster: rolling up, rolling back, and the point of no return."""

import json
import urllib.request
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from jepsen.workloads import WORKLOADS
from kvstore.cluster.processes.launch import free_ports, wait_until
from kvstore.server.formats import LEVEL
from kvstore.server.main.outside import FATAL_EXIT
from kvstore.testing import Cluster
from tests.harness.client import Client
from tests.upgrade.rolling import roll
from tests.upgrade.versions import LAST_RELEASE, NEXT_VERSION, PRESENT, Version

WAIT_S = 20.0


@pytest.mark.long
@pytest.mark.parametrize("upgrade", ["to the present tree", "to the next version"])
def test_all_workloads_go_on_while_members_go_to_and_fro(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    unpacked: Callable[[str], Version],
    upgrade: str,
) -> None:
    if upgrade == "to the present tree":
        old, new = unpacked(LAST_RELEASE), PRESENT
    else:
        old, new = PRESENT, NEXT_VERSION
    up = [(number, new) for number in range(3)]
    steps = [*up[:2], (0, old), up[2], up[0]]
    workloads = tuple(WORKLOADS)
    logs = roll(tmp_path / "run", monkeypatch, old, steps, workloads, pause_s=0.5, rate=4.0)
    assert all(f'"cluster-level":{LEVEL + (new is NEXT_VERSION)}' in log for log in logs)


@pytest.mark.long
def test_this_and_the_last_release_apply_each_others_membership_changes(
    tmp_path: Path, unpacked: Callable[[str], Version]
) -> None:
    with Cluster(2, tmp_path, flags=["--strict-reconfig-check=false"], links=False) as cluster:
        unpacked(LAST_RELEASE).give_to(cluster.members[0])
        cluster.start()
        clients = [cluster.client(number, timeout_s=WAIT_S) for number in cluster.numbers]

        def all_list(size: int) -> bool:
            return all(len(client.members()) == size for client in clients)

        for client, port in zip(clients, free_ports(2), strict=True):
            client.add_member(f"http://127.0.0.1:{port}", learner=True)
            wait_until(lambda: all_list(3), WAIT_S, "both have added it")
            client.remove_member(next(each.ID for each in client.members() if each.isLearner))
            wait_until(lambda: all_list(2), WAIT_S, "both have removed it")


def cluster_version(cluster: Cluster, number: int) -> str:
    url = f"http://{cluster.members[number].own_endpoint}/version"
    with urllib.request.urlopen(url, timeout=WAIT_S) as answer:
        return str(json.load(answer)["etcdcluster"])


def change(cluster: Cluster, version: Version, *numbers: int) -> None:
    """Restart members with a version, one after the other."""
    for number in numbers:
        cluster.stop(number)
        version.give_to(cluster.members[number])
        cluster.start(number)


def refusal(cluster: Cluster, number: int) -> str:
    """Start a member with the present version; return the end of its log. It must not run."""
    PRESENT.give_to(cluster.members[number])
    cluster.start(number, wait=False)
    assert cluster.members[number].wait_exit() == FATAL_EXIT
    return cluster.members[number].log_tail()


@pytest.mark.long
def test_the_last_upgraded_member_raises_the_level_and_nobody_goes_back(tmp_path: Path) -> None:
    """The next version's compactions need the next level."""
    # A killed member then has what was applied in its log alone.
    with Cluster(3, tmp_path, flags=["--backend-batch-interval=1h"], links=False) as cluster:
        cluster.start()
        change(cluster, NEXT_VERSION, 0, 1)
        new, old = Client(cluster.members[0].endpoint), Client(cluster.members[2].endpoint)
        revision = new.put(b"k", b"1").header.revision
        with pytest.raises(grpc.RpcError) as refused:
            new.compact(revision)
        assert refused.value.code() is grpc.StatusCode.FAILED_PRECONDITION
        assert f"needs cluster level {LEVEL + 1}, and the cluster is at {LEVEL}" in str(
            refused.value
        )
        old.compact(revision)
        change(cluster, PRESENT, 1)
        change(cluster, NEXT_VERSION, 1, 2)

        revision = new.put(b"k", b"2").header.revision
        wait_until(lambda: compacts(new, revision), WAIT_S, "the level has risen")
        assert cluster_version(cluster, 0) == "3.99.0"

        needed = f"level {LEVEL + 1}", f"levels up to {LEVEL}", "run this member with the newer"
        cluster.kill(0)
        said = refusal(cluster, 0)
        assert "log entry" in said and all(words in said for words in needed), said
        cluster.stop(1)
        said = refusal(cluster, 1)
        assert "snap/db" in said and all(words in said for words in needed), said

        for number in (0, 1):
            NEXT_VERSION.give_to(cluster.members[number])
        cluster.start()
        assert new.get(b"k").kvs[0].value == b"2"


def compacts(client: Client, revision: int) -> bool:
    try:
        client.compact(revision)
    except grpc.RpcError as error:
        if error.code() is grpc.StatusCode.FAILED_PRECONDITION:
            return False
        raise
    return True
