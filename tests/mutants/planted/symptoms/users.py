"""Experiments for the bugs of users, tokens and permissions."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from kvstore.cluster.processes.launch import MemberEnded, wait_until
from kvstore.pb import rpc_pb2
from tests.harness.cluster import Cluster
from tests.harness.processes import PATIENCE_S
from tests.mutants.planted.server import UNBROKEN
from tests.mutants.planted.symptoms.stage import (
    SHORT_LOG,
    USERS,
    LoggedIn,
    Stage,
    error_of,
    has_crashed,
    log_in,
    shorten_log,
    token_of,
)


def _learner_that_got_its_users_by_a_snapshot(stage: Stage) -> Cluster:
    cluster = stage.cluster(1, *SHORT_LOG, users=USERS)
    shorten_log(cluster, log_in(cluster.client(0)), beyond=20)
    with suppress(MemberEnded):
        cluster.add_member(learner=True)
    return cluster


def login_crashes_after_a_snapshot_with_users(stage: Stage) -> bool:
    cluster = _learner_that_got_its_users_by_a_snapshot(stage)
    learner = LoggedIn(cluster.client(1), token_of(cluster.client(0)))
    return bool(error_of(lambda: learner.get(b"k", serializable=True))) and has_crashed(cluster, 1)


def tokens_dropped_after_a_snapshot_with_users(stage: Stage) -> bool:
    cluster = _learner_that_got_its_users_by_a_snapshot(stage)
    learner = LoggedIn(cluster.client(1), token_of(cluster.client(0)))
    return "invalid auth token" in error_of(lambda: learner.get(b"k", serializable=True))


def old_auth_revision_not_retried(stage: Stage) -> bool:
    client = stage.cluster(users=USERS).client(0)
    root = log_in(client)

    def add_roles() -> None:
        for number in range(200):
            root.call("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name=f"role-{number}"))

    errors = []
    with ThreadPoolExecutor(1) as pool:
        adding = pool.submit(add_roles)
        while not adding.done():
            errors.append(error_of(lambda: token_of(client, "app", "secret")))
        adding.result()
    return any("revision of auth store is old" in error for error in errors)


def deleted_users_read_until_the_next_commit(stage: Stage) -> bool:
    cluster = stage.cluster(1, "--backend-batch-interval=60s", users=USERS)
    root = log_in(cluster.client(0))
    root.defragment()  # commits the user
    root.call("Auth/UserDelete", rpc_pb2.AuthUserDeleteRequest(name="app"))
    return "app" in root.call("Auth/UserList", rpc_pb2.AuthUserListRequest()).users


def expiry_names_no_user(stage: Stage) -> bool:
    cluster = stage.cluster(users=USERS)
    cluster.program = stage.program(UNBROKEN)
    cluster.add_member(learner=True)
    leader = log_in(cluster.client(0))
    learner = LoggedIn(cluster.client(1), leader.metadata[0][1])
    leader.put(b"k", lease=leader.grant(2).ID)
    wait_until(lambda: not leader.get(b"k").kvs, PATIENCE_S, "the lease expires")
    leader.put(b"later")
    wait_until(lambda: learner.get(b"later", serializable=True).count > 0, PATIENCE_S, "a copy")
    return bool(learner.get(b"k", serializable=True).kvs)


def maintenance_needs_no_login(stage: Stage) -> bool:
    anonymous = stage.cluster(users=USERS).client(0)
    own_id = log_in(anonymous).status().leader
    return not error_of(anonymous.status) and not error_of(partial(anonymous.move_leader, own_id))


def members_alarms_leases_and_compaction_need_no_login(stage: Stage) -> bool:
    anonymous = stage.cluster(users=USERS).client(0)
    calls = [
        anonymous.member_list,
        partial(anonymous.alarm, rpc_pb2.AlarmRequest.GET),
        partial(anonymous.compact, 1),
        partial(anonymous.grant, 60, 7),
        partial(anonymous.keep_alive_once, 7),
        partial(anonymous.call, "Lease/LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=7)),
        partial(anonymous.revoke, 7),
    ]
    [is_served] = {not error_of(call) for call in calls}
    assert error_of(partial(anonymous.put, b"k"))
    return is_served


def user_without_options_gets_no_password(stage: Stage) -> bool:
    client = stage.cluster().client(0)
    client.call("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name="plain", password="secret"))
    root = rpc_pb2.AuthUserAddRequest(name="root", password="root", options={})
    client.call("Auth/UserAdd", root)
    client.call("Auth/UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root"))
    client.call("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
    assert token_of(client)
    return "authentication failed" in error_of(lambda: token_of(client, "plain", "secret"))


def status_needs_root(stage: Stage) -> bool:
    client = stage.cluster(users=USERS).client(0)
    assert log_in(client).status().leader
    return "permission denied" in error_of(log_in(client, "app", "secret").status)
