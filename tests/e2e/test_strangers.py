"""What strangers and clumsy friends cannot do: read secrets, or stop the others by logging in."""

import base64
from collections.abc import Sequence
from pathlib import Path
from urllib.request import urlopen

import grpc
import pytest

from kvstore.cluster.processes.launch import wait_until
from tests.e2e.users import PATIENCE_S, Users
from tests.harness.cluster import Cluster, reference_under_test
from tests.harness.http_client import ask

pytestmark = pytest.mark.skipif(
    reference_under_test(), reason="these are promises of this project alone"
)


def forms(secrets: Sequence[str]) -> list[str]:
    """Return secrets as they are, and in the base64 of JSON requests."""
    return [*secrets, *(base64.b64encode(secret.encode()).decode() for secret in secrets)]


def starts(log: Path) -> int:
    """Return how often a member has begun to serve."""
    return log.read_text().count('"msg":"serving client traffic"')


def test_no_secret_is_in_a_log_a_metric_a_page_or_an_error(tmp_path: Path) -> None:
    """Every call is logged here, and counts as slow, and so does every applied entry."""
    first, second, wrong, hidden, value = (f"{word}-hunter" for word in ("a", "b", "c", "d", "e"))
    shown = []
    flags = [
        "--log-level=debug",
        "--warning-unary-request-duration=1ns",
        "--warning-apply-duration=1ns",
        f"--discovery-password={hidden}",
        "--metrics=extensive",
        "--bcrypt-cost=4",
    ]
    with Cluster(1, tmp_path, flags=flags) as cluster:
        cluster.start()
        member, users = cluster.members[0], Users(cluster)
        users.enable(first)
        tokens = [users.token]
        users.call("Auth/UserAdd", name="bob", password=second)
        users.call("Auth/UserChangePassword", name="bob", password=first)
        users.call("KV/Put", key=b"key", value=value.encode())
        port = member.place.client_port
        bearer = {"Authorization": users.token}
        login = {"name": "root", "password": first}
        tokens.append(ask(port, "/v3/auth/authenticate", login).json["token"])
        assert ask(port, "/v3/kv/range", {"key": "a2V5"}, **bearer).status == 200
        for body in ({**login, "password": wrong}, {"name": [wrong], "password": wrong}):
            answer = ask(port, "/v3/auth/authenticate", body)
            assert answer.status != 200
            shown.append(answer.body)
        for name, fields in {
            "Auth/Authenticate": {"name": "root", "password": wrong},
            "Auth/UserAdd": {"name": "bob", "password": second},
            "Auth/UserChangePassword": {"name": "nobody", "password": second},
            "Auth/UserGet": {"name": "nobody"},
        }.items():
            with pytest.raises(grpc.RpcError) as refused:
                users.call(name, **fields)
            shown.append(str(refused.value))
        users.token = tokens[0] + wrong
        with pytest.raises(grpc.RpcError) as refused:
            users.call("KV/Range", key=b"key")
        shown.append(refused.value.details())
        for page in ("metrics", "debug/vars", "health", "version"):
            with urlopen(f"http://{member.endpoint}/{page}", timeout=PATIENCE_S) as found:
                shown.append(found.read().decode())
        cluster.stop(0)  # the next start reads all entries again
        cluster.start(wait=False)
        wait_until(lambda: starts(member.log_path) == 2, PATIENCE_S, "the member serves again")
        log = member.log_path.read_text()
    assert '"request content":"name:\\"bob\\""' in log
    assert "apply request took too long" in log
    for text in (log, *shown):
        found = [form for form in forms([first, second, wrong, hidden, value]) if form in text]
        assert found == []
        assert not any(token in text for token in tokens)
        assert "$2b$" not in text, "a hash of a password"


@pytest.mark.long
def test_a_storm_of_logins_delays_neither_heartbeats_nor_other_clients(tmp_path: Path) -> None:
    """Each takes much of a processor's time. Others are answered before the last of them, and the
    leader stays."""
    with Cluster(3, tmp_path, flags=["--bcrypt-cost=7"]) as cluster:
        cluster.start()
        leader = cluster.leader()
        users = Users(cluster, leader)
        users.enable("word")
        before = users.call("Maintenance/Status")
        logins = [
            users.begin("Auth/Authenticate", name="root", password="word") for _ in range(200)
        ]
        wait_until(lambda: any(login.done() for login in logins), PATIENCE_S, "the storm has begun")
        for number in range(5):
            users.call("KV/Put", key=b"key", value=b"%d" % number)
            assert users.call("KV/Range", key=b"key").kvs[0].value == b"%d" % number
        assert not all(login.done() for login in logins)
        assert len({login.result().token for login in logins}) == len(logins)
        after = users.call("Maintenance/Status")
        assert (after.leader, after.raftTerm) == (before.header.member_id, before.raftTerm)
