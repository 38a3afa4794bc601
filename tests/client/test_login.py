"""Logins, tokens and TLS."""

import pytest

from kvstore.client import AuthenticationFailed, PermissionDenied, Unreachable
from kvstore.pb import rpc_pb2
from kvstore.testing import User
from tests.client.peers import WAIT_S

USERS = {"root": "root", "app": User("a:b", read="a/", write="a/")}
APP = {"user": "app", "password": "a:b"}


def change_password(cluster, password):
    """This also ends the user's tokens."""
    request = rpc_pb2.AuthUserChangePasswordRequest(name="app", password=password)
    cluster.client().call("Auth/UserChangePassword", request)


def test_only_a_user_variable_without_a_password_variable_may_contain_the_password(
    start, connect, monkeypatch
):
    cluster = start(1, users=USERS)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", cluster.endpoints[0])
    monkeypatch.setenv("ETCDCTL_USER", "app:a:b")
    assert connect(None).put("a/k", "v").header.revision == 2
    with pytest.raises(AuthenticationFailed):
        connect(None, user="app:a:b").put("a/k", "v")
    monkeypatch.setenv("ETCDCTL_PASSWORD", "left over")
    with pytest.raises(AuthenticationFailed):
        connect(None).put("a/k", "v")


def test_calls_and_streams_log_in_again(start, connect):
    cluster = start(1, users=USERS)
    client = connect(cluster.endpoints, **APP)
    lock = client.lock("a/job", ttl=60)
    change_password(cluster, "a:b")
    events = client.events("a/k")
    change_password(cluster, "a:b")
    lock.lease.renew()
    lock.put("a/k", "1")
    change_password(cluster, "a:b")
    cluster.kill()
    cluster.start()
    cluster.client().put("a/k", "2")
    assert [events.poll(WAIT_S).value for _ in "12"] == ["1", "2"]


@pytest.mark.long
def test_a_token_that_expired_while_idle_is_replaced(start, connect):
    cluster = start(1, users=USERS, flags=["--auth-token-ttl=2"])
    client = connect(cluster.endpoints, **APP)
    assert client.lease(5, renew=False).lost.wait(WAIT_S)
    client.put("a/k")
    assert client.entry("a/k").version == 1


@pytest.mark.long
def test_refusals_end_calls_and_mirrors(start, connect):
    cluster = start(1, users=USERS)
    client = connect(cluster.endpoints, **APP)
    for method in (client.put, client.events, client.mirror, client.lock, client.history):
        with pytest.raises(PermissionDenied):
            method("b")
    with pytest.raises(AuthenticationFailed, match="user="):
        connect(cluster.endpoints).get("a/k")
    mirror = client.mirror("a/")
    change_password(cluster, "other")
    cluster.stop(0)
    cluster.start()
    with pytest.raises(AuthenticationFailed, match="invalid user ID or password"):
        mirror.wait_for(lambda: False, WAIT_S)


@pytest.mark.long
def test_etcdctls_variables_apply_only_without_endpoints(start, connect, monkeypatch):
    cluster = start(1, users=USERS, tls="mutual")
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", f" HTTPS://{cluster.endpoints[0]}/,")
    monkeypatch.setenv("ETCDCTL_USER", "app:a:b")
    for name in ("cacert", "cert", "key"):
        monkeypatch.setenv(f"ETCDCTL_{name.upper()}", getattr(cluster.tls, name))
    connect().put("a/k")
    with pytest.raises(PermissionDenied):
        connect().put("b")
    connect(user="root", password="root").put("b")
    with pytest.raises(Unreachable):
        connect(cluster.client_urls, dial_timeout_s=0.2).get("a/k")
