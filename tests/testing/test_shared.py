"""A shared cluster is healthy and empty for the next test, whatever the last one did to it."""

import asyncio
import contextlib
import shutil
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest

from kvstore.client import AsyncClient, Client, Closed
from kvstore.cluster.credentials.security import enable_auth
from kvstore.cluster.processes.launch import free_ports
from kvstore.pb import rpc_pb2
from kvstore.testing import CLIENTS, Cluster, User, wait_until
from kvstore.testing.fixtures.lifetimes import IDLE_CLUSTERS, Pool

pytestmark = pytest.mark.medium

DEADLINE_S = 40.0
Borrow = Callable[..., contextlib.AbstractContextManager[Cluster]]


@pytest.fixture(scope="module")
def borrow(program: Sequence[str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Borrow]:
    with contextlib.closing(Pool(tmp_path_factory.mktemp("pool"))) as pool:
        yield lambda **options: pool.borrow({"size": 1, "program": program, **options})


def patient(cluster: Cluster, *numbers: int, **options: Any) -> Client:
    return cluster.client(*numbers, timeout_s=DEADLINE_S, **options)


def write(client: Client, key: bytes = b"k") -> None:
    """Put a key, even if a busy machine causes an election."""

    def written() -> bool:
        with contextlib.suppress(grpc.RpcError):
            return bool(client.put(key))
        return False

    wait_until(written, DEADLINE_S, "a put succeeds")


def assert_as_new(cluster: Cluster) -> None:
    clients = [patient(cluster, number) for number in cluster.numbers]
    for client in clients:
        assert client.get(b"\0", range_end=b"\0", serializable=True).count == 0
        assert not client.call("Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()).leases
    for client in clients:
        write(client)


def test_keys_leases_alarms_and_history_are_removed(borrow: Borrow) -> None:
    with borrow() as first:
        client = patient(first)
        for key in (b"\0", b"k", b"\xff\xff"):
            revision = client.put(key).header.revision
            lease = client.call("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=600)).ID
        client.put(b"leased", lease=lease)
        alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=1, alarm="NOSPACE")
        client.call("Maintenance/Alarm", alarm)
    with borrow() as second:
        assert second is first
        assert_as_new(second)
        with pytest.raises(grpc.RpcError, match="compacted"):
            patient(second).get(b"k", revision=revision)
        with pytest.raises(Closed):
            client.put(b"late")


def test_clients_that_hold_locks_are_closed_although_no_member_answers(borrow: Borrow) -> None:
    with borrow() as first:
        lock = first.client(timeout_s=None).lock("held", ttl=600)
        first.pause(0)
    assert lock.lost
    with borrow() as second:
        assert_as_new(second)


def test_the_lease_of_a_client_that_the_test_made_itself_is_revoked(borrow: Borrow) -> None:
    with borrow() as first:
        own = Client(first.endpoints, timeout_s=DEADLINE_S)
        lease = own.lease(2)
    with own, borrow() as second:
        assert_as_new(second)
        assert lease.lost.wait(DEADLINE_S)


@pytest.mark.parametrize("loop", ["running", "idle", "closed"])
def test_async_clients_are_closed_in_any_state_of_their_loop(borrow: Borrow, loop: str) -> None:
    async def use(cluster: Cluster) -> AsyncClient:
        client = cluster.async_client(timeout_s=DEADLINE_S)
        await client.put("k", "v", lease=await client.lease(600))
        assert dict(await client.mirror("k")) == {"k": "v"}
        return client

    async def borrow_and_use() -> AsyncClient:
        with borrow() as cluster:
            return await use(cluster)

    with asyncio.Runner() as runner:
        if loop == "running":
            client = runner.run(borrow_and_use())
        else:
            with borrow() as cluster:
                client = (runner if loop == "idle" else asyncio).run(use(cluster))
        with pytest.raises(Closed):
            runner.run(client.get("k"))


@pytest.mark.parametrize("told", [True, pytest.param(False, marks=pytest.mark.long)])
def test_authentication_that_a_test_enabled_is_disabled(borrow: Borrow, told: bool) -> None:
    with borrow() as first:
        enable_auth(patient(first).call, {"root": User("secret")})
        first.root_password = "secret" if told else ""
    with borrow() as second:
        assert second is first or not told
        assert second.root_password == ""
        assert_as_new(second)
        assert not patient(second).call("Auth/UserList", rpc_pb2.AuthUserListRequest()).users
        assert not patient(second).call("Auth/RoleList", rpc_pb2.AuthRoleListRequest()).roles


@pytest.mark.long
@pytest.mark.parametrize(
    ("rpc", "change"),
    [
        ("AuthDisable", rpc_pb2.AuthDisableRequest()),
        ("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="app", role="root")),
        ("UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest(name="app", password="new")),
        ("RoleDelete", rpc_pb2.AuthRoleDeleteRequest(role="app")),
    ],
)
def test_the_users_of_the_options_are_restored(borrow: Borrow, rpc: str, change: Any) -> None:
    secure = partial(borrow, tls=True, users={"app": User("pw", write="app/")})
    with secure() as first:
        patient(first).call(f"Auth/{rpc}", change)
    with secure() as second:
        assert second is first
        app = patient(second, user="app")
        app.put(b"app/k")
        with pytest.raises(grpc.RpcError, match="permission denied"):
            app.put(b"other")


def hold_a_write(cluster: Cluster) -> None:
    client = patient(cluster, 0)
    write(client)
    cluster.links.change([(CLIENTS, 0)], lambda link: setattr(link, "cut", True))
    with pytest.raises(grpc.RpcError):
        client.call("KV/Put", rpc_pb2.PutRequest(key=b"held"), timeout_s=0.2)


def delay_for_an_hour(cluster: Cluster) -> None:
    before = cluster.links.held()
    cluster.slow(cluster.leader(), 3600)
    wait_until(lambda: cluster.links.held() != before, DEADLINE_S, "bytes are delayed")


@pytest.mark.long
@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(lambda c: (c.partition([0]), c.pause(1), c.kill(2)), id="one of each"),
        pytest.param(lambda c: c.links.lose(c.leader()), id="half-open"),
        Cluster.kill,
        delay_for_an_hour,
        hold_a_write,
    ],
)
def test_faults_are_healed(borrow: Borrow, fault: Callable[[Cluster], object]) -> None:
    with borrow(size=3, client_links=True) as first:
        write(patient(first))
        fault(first)
    with borrow(size=3, client_links=True) as second:
        assert second is first, second.report()
        assert_as_new(second)
        assert len(second.followers()) == 2


def add_a_voter_that_never_starts(cluster: Cluster) -> None:
    request = rpc_pb2.MemberAddRequest(peerURLs=[f"http://127.0.0.1:{free_ports(1)[0]}"])
    patient(cluster).call("Cluster/MemberAdd", request)


def destroy_the_data(cluster: Cluster) -> None:
    cluster.kill()
    shutil.rmtree(cluster.members[0].data_dir)
    cluster.members[0].data_dir.write_text("not a directory")


@pytest.mark.long
@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda c: c.add_member(learner=True), id="add_member"),
        pytest.param(lambda c: setattr(c, "flags", ("--max-txn-ops=1",)), id="flags"),
        Cluster.close,
        add_a_voter_that_never_starts,
        destroy_the_data,
    ],
)
def test_a_cluster_that_cannot_be_restored_is_replaced(
    borrow: Borrow, damage: Callable[[Cluster], object]
) -> None:
    with borrow() as first:
        damage(first)
    with borrow() as second:
        assert_as_new(second)
        assert "replaces an earlier test's cluster: " in second.report()
    assert not first.directory.exists()
    assert not any(member.running for member in first.members)


@pytest.mark.long
def test_a_full_database_has_free_space_again(borrow: Borrow) -> None:
    def fill(client: Client) -> None:
        for number in range(1000):
            client.put(b"%d" % number, bytes(100_000))

    small = partial(borrow, flags=["--quota-backend-bytes=1000000"])
    with small() as first, pytest.raises(grpc.RpcError, match="space exceeded"):
        fill(patient(first))
    with small() as second:
        assert second is first
        patient(second).put(b"k", bytes(500_000))


@pytest.mark.long
def test_only_the_clusters_used_last_keep_running(tmp_path: Path) -> None:
    with contextlib.closing(Pool(tmp_path)) as pool:
        members = []
        for number in range(IDLE_CLUSTERS + 1):
            with pool.borrow({"size": 1, "flags": [f"--max-txn-ops={number + 1}"]}) as cluster:
                members += cluster.members
        assert [member.running for member in members] == [False] + [True] * IDLE_CLUSTERS
    assert not any(member.running for member in members)
    assert list(tmp_path.iterdir()) == []
