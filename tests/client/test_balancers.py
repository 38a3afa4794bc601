"""One endpoint that stands for several members: a balancer, or a name."""

import shutil
import subprocess
import sys
import time

import pytest

from kvstore.client import OutcomeUnknown, Unavailable
from kvstore.client.dialer import MIN_AGE_S, PARALLEL
from kvstore.pb.lock_pb2 import LockRequest
from tests.client.balancer import Balancer
from tests.client.peers import WAIT_S, eventually, starting_at


@pytest.fixture
def backends(server):
    """Two spellings of one member's address, so that the balancer can freeze one of them."""
    (endpoint,) = server.endpoints
    return endpoint, endpoint.replace("127.0.0.1", "localhost")


@pytest.fixture
def balancer():
    with Balancer() as balancer:
        yield balancer


@pytest.mark.long
def test_everything_leaves_a_frozen_backend_and_no_channel_stays(
    backends, balancer, connect, background
):
    first, second = backends
    balancer.send_to(first)
    client = connect(balancer.endpoint)
    lock, events = client.lock("job", ttl=60), client.events("k")
    balancer.send_to(first, first, second)
    balancer.frozen.add(first)

    assert client.value("k") is None
    background(lock.lease.renew).result(WAIT_S)
    lock.put("k", "after")
    assert events.poll(WAIT_S).value == "after"
    eventually(lambda: first not in balancer.open.values())
    eventually(lambda: len(balancer.open) <= 2)
    client.close()
    eventually(lambda: not balancer.open)


def test_a_write_after_a_quiet_time_is_not_sent_to_a_frozen_backend(
    backends, balancer, connect, monkeypatch
):
    for module in ("connection", "dialer"):
        monkeypatch.setattr(f"kvstore.client.{module}.FRESH_S", 0)
    first, second = backends
    balancer.send_to(first, second)
    client = connect(balancer.endpoint, dial_timeout_s=1)
    client.put("k")
    balancer.frozen.add(next(iter(balancer.open.copy().values())))
    client.put("k")
    assert client.entry("k").version == 2


@pytest.mark.medium
def test_calls_and_streams_finish_on_a_channel_that_is_replaced(shared_etcd, connect, background):
    client = connect(shared_etcd.endpoints)
    held = background(client.lock, "job", ttl=60).result(WAIT_S)
    request = LockRequest(name=b"job", lease=client.lease(60).id)
    waiting = background(client.call, "v3lockpb.Lock/Lock", request)
    eventually(lambda: client.get("job/", prefix=True).count == 2)
    time.sleep(MIN_AGE_S)
    request = LockRequest(name=b"job", lease=client.lease(60).id)
    with pytest.raises(OutcomeUnknown):
        background(client.call, "v3lockpb.Lock/Lock", request, 0.05).result(WAIT_S)
    held.release()
    assert waiting.result(WAIT_S).key


def test_many_calls_share_a_few_attempts_to_connect(backends, balancer, connect, background):
    first, _ = backends
    balancer.send_to(first)
    balancer.frozen.add(first)
    client = connect(balancer.endpoint, timeout_s=0.5, dial_timeout_s=WAIT_S)
    for call in [background(client.put, "k") for _ in range(16)]:
        assert isinstance(call.exception(WAIT_S), Unavailable)
    assert 1 <= balancer.accepted <= PARALLEL


def test_a_healthy_endpoint_keeps_its_connections_under_load(
    backends, balancer, connect, background
):
    balancer.send_to(*backends)
    client = connect(balancer.endpoint, dial_timeout_s=WAIT_S)
    for call in [background(client.update, f"k{n % 8}", lambda _: "v") for n in range(200)]:
        call.result(WAIT_S)
    assert balancer.accepted == 1


@pytest.mark.medium
@pytest.mark.etcd(call_faults=True)
def test_a_read_that_is_slower_than_the_dial_timeout_succeeds(shared_etcd, connect):
    client = connect(shared_etcd.endpoints, dial_timeout_s=1)
    client.status()
    with shared_etcd.delay(1.2, method="Range"):
        assert client.value("k") is None


@pytest.mark.long
@pytest.mark.parametrize("fault", ["pause", "partition", "kill"])
def test_a_lock_and_a_watch_outlast_the_leader_behind_a_balancer(start, balancer, connect, fault):
    cluster = start()
    leader = cluster.leader()
    balancer.send_to(cluster.endpoints[leader])
    client = connect(balancer.endpoint)
    lock, events = client.lock("job", ttl=12), client.events("k")
    as_old = client.lease(12, renew=False)
    balancer.send_to(*starting_at(cluster, leader))
    getattr(cluster, fault)([leader] if fault == "partition" else leader)

    assert client.value("k") is None
    assert as_old.lost.wait(WAIT_S)
    lock.put("k", "after")
    assert events.poll(WAIT_S).value == "after"
    eventually(lambda: len(balancer.open) <= 2)


@pytest.mark.long
def test_a_name_is_followed_to_a_healthy_and_to_a_moved_member(tmp_path):
    private = ("unshare", "--user", "--map-root-user", "--mount", "--pid", "--fork", "--kill-child")
    if not shutil.which("unshare") or subprocess.run([*private, "true"]).returncode:
        pytest.skip("a private /etc/hosts needs unshare and user namespaces")
    command = [*private, "--mount-proc", sys.executable, "-m", "tests.client.names", tmp_path]
    subprocess.run(command, check=True, timeout=5 * WAIT_S)
