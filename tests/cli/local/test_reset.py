"""``kvstore local --import``, ``--users`` and ``--reset`` on real members."""

import contextlib
import json
import os
import signal
import threading

import pytest

from kvstore.cli.local.contents import Contents
from kvstore.cli.local.description import Description, Phase
from kvstore.client import AuthenticationFailed, Client, ClientError
from kvstore.testing import wait_until
from tests.cli.local.project import SMALL, WAIT_S, Project, client_of, runs
from tests.harness.ports import free_base_port

pytestmark = pytest.mark.medium

KEYS = {"changed": "1", "deleted": "2", "leased": "3", "same": "4"}
MANY = {f"key/{number}": "x" for number in range(800)}
SLOW = 'flags = "--max-txn-ops=1"\n'
"""Makes an import last long enough to be interrupted."""


def prepare(project, keys, more=""):
    (project.path / "keys.json").write_text(json.dumps(keys))
    (project.path / "kvstore.toml").write_text(f'size = 1\nimport = "keys.json"\n{more}')


def contents(client):
    return {entry.key: entry.value for entry in client.scan("")}


def wait_until_unfinished(project, change):
    data_dir = project.path / ".kvstore/local"
    wait_until(lambda: Contents.load(data_dir).unfinished == change, WAIT_S, change, poll_s=0.01)


@pytest.fixture(scope="module")
def _running(tmp_path_factory):
    with contextlib.closing(Project(tmp_path_factory.mktemp("reset"))) as project:
        prepare(project, KEYS, 'users = ["root:secret", "app:pw"]')
        (project.path / "src").mkdir()
        urls = project.detach(cwd=project.path / "src")["urls"]
        with Client(urls, user="app", password="pw", timeout_s=60, dial_timeout_s=60) as client:
            assert contents(client) == KEYS
            yield project, client


@pytest.fixture
def running(_running):
    project, client = _running
    prepare(project, KEYS, 'users = ["root:secret", "app:pw"]')
    client.delete("", prefix=True)
    for key, value in KEYS.items():
        client.put(key, value)
    return project, client


def test_a_running_program_sees_a_reset_as_ordinary_events(running):
    project, client = running
    lease = client.grant_lease(600).ID
    client.grant_lease(600)
    client.put("leased", "3", lease=lease)
    client.put("lock", "", lease=lease)
    client.put("changed", "x")
    client.put("other", "x")
    before = client.delete("deleted").header.revision
    with client.events("", prefix=True, start_revision=before + 1) as events:
        done = project.run("local", "--reset", cwd=project.path / "src")
        assert done.stdout.endswith(": wrote 3, and deleted 2 other keys and 2 leases.\n")
        seen = [next(events) for _ in range(5)]
    assert [(event.key, event.value) for event in seen] == [
        ("other", None),
        ("changed", "1"),
        ("deleted", "2"),
        ("leased", "3"),
        ("lock", None),
    ]
    assert (contents(client), list(client.list_leases().leases)) == (KEYS, [])


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("a: 1\nb: 2\na: 3", 'line 3: the key "a" is in line 1 already'),
        (f"a: 1\nz: {'x' * 3_000_000}", "line 2: the server refuses it"),
        ("", "it is empty"),
    ],
    ids=["repeated", "too large", "empty"],
)
def test_a_bad_file_changes_nothing(running, text, why):
    project, client = running
    revision = client.put("other", "x").header.revision
    (project.path / "keys.json").write_text(text)
    done = project.run("local", "--reset")
    assert done.returncode == 1
    assert why in done.stderr and done.stderr.endswith("Nothing has changed.\n")
    assert client.get("other").header.revision == revision
    assert not Contents.load(project.path / ".kvstore/local").unfinished


def test_the_users_are_needed_and_scripts_get_roots_login(running):
    project, client = running
    assert project.shell('eval "$(kvstore local --env)"; kvstore user list').stdout == "app\nroot\n"
    urls = json.loads(project.run("local", "--json").stdout)["urls"]
    with Client(urls, timeout_s=60) as anonymous, pytest.raises(AuthenticationFailed):
        anonymous.get("same")
    assert client.value("same") == "4"


def test_a_reset_adds_a_new_user_and_outlasts_leases_that_end_meanwhile(running):
    project, client = running
    prepare(project, KEYS, 'users = ["root:secret", "app:pw", "bob:b"]')
    leases = [client.grant_lease(600).ID for _ in range(300)]
    resetting = project.start("local", "--reset")
    wait_until(lambda: len(client.list_leases().leases) < 300, WAIT_S, "it begins", poll_s=0.001)
    for lease in leases[::-1]:
        with contextlib.suppress(ClientError):
            client.revoke_lease(lease)
    assert project.finish(resetting).returncode == 0
    script = 'eval "$(kvstore local --env)"; ETCDCTL_USER=bob:b kvstore get same'
    assert project.shell(f"{script}; kvstore user delete bob").stdout.startswith("same\n4\n")


@pytest.mark.parametrize(
    ("variables", "login", "line"),
    [
        ({"ETCDCTL_USER": "a:1", "KVSTORE_LOCAL_USER": "a:1"}, "b:2", "export ETCDCTL_USER=b:2"),
        ({"ETCDCTL_USER": "a:1", "KVSTORE_LOCAL_USER": "a:1"}, "", "unset ETCDCTL_USER"),
        ({"ETCDCTL_USER": "own:1", "KVSTORE_LOCAL_USER": "a:1"}, "b:2", None),
        ({"ETCDCTL_USER": "own:1"}, "", None),
    ],
)
def test_the_next_cluster_replaces_our_login_but_not_the_users(monkeypatch, variables, login, line):
    monkeypatch.setattr(os, "environ", variables)
    cluster = Description(Phase.RUNNING, 1, "/a", ["a:1"], {}, {}, None, {}, "", login=login)
    lines = [each for each in cluster.as_shell().splitlines() if "ETCDCTL_USER" in each]
    assert lines == ([line] if line else [])


@pytest.mark.parametrize("has_file", [True, False])
def test_a_reset_never_follows_the_variable_out_of_its_project(running, tmp_path, has_file):
    project, client = running
    client.put("other", "x")
    if has_file:
        (tmp_path / "kvstore.toml").touch()
    done = project.shell(f'eval "$(kvstore local --env)"; cd {tmp_path}; kvstore local --reset')
    assert done.returncode == 1 and "names a cluster of another project" in done.stderr
    assert client.value("other") == "x"


@pytest.mark.long
def test_a_jobs_reset_reaches_the_jobs_own_cluster(running):
    project, client = running
    client.put("other", "x")
    job = "kvstore put mine x; kvstore local --reset; kvstore get --prefix '' --keys-only"
    done = project.run("local", *SMALL, "--ephemeral", "--", "sh", "-ec", job)
    assert done.stdout.split()[-4:] == list(KEYS) and "deleted 1 other key" in done.stdout
    assert client.value("other") == "x"


def test_a_stopped_cluster_returns_to_the_file_of_its_first_start(project):
    (project.path / "keys.yaml").write_text("a: 007")
    project.run("local", *SMALL, "--import=keys.yaml", "--", "kvstore", "put", "b", "1")
    assert "deleted 1 other key" in project.run("local", "--reset").stdout
    assert project.run("local", "--stop").stdout.startswith("Nothing to stop")
    with client_of(json.loads(project.run("local", "--detach", "--json").stdout)) as client:
        assert contents(client) == {"a": "007"}
        assert [event.value for event in client.history("b")] == ["1", None]


@pytest.mark.long
def test_without_imported_keys_a_reset_asks(project):
    assert "there is nothing to reset" in project.run("local", "--reset").stderr
    assert os.listdir(project.path) == []
    with client_of(project.detach()) as client:
        client.put("a", "1")
        assert "add --yes" in project.run("local", "--reset").stderr
        assert contents(client) == {"a": "1"}
        assert project.run("local", "--reset", "--yes").returncode == 0
        assert contents(client) == {}


def test_no_program_sees_a_part_of_the_import_even_if_that_is_killed(project):
    port = free_base_port()
    prepare(project, MANY, f"{SLOW}base-port = {port}\nno-ui = true")
    counts, is_over = set(), threading.Event()

    def poll():
        while not is_over.wait(0.02):
            with contextlib.suppress(ClientError), Client(f"127.0.0.1:{port}") as client:
                counts.add(client.get("", prefix=True, count_only=True).count)

    poller = threading.Thread(target=poll)
    poller.start()
    try:
        killed = project.start("local")
        wait_until_unfinished(project, "import")
        record = project.path / ".kvstore/local/served"
        wait_until(record.exists, WAIT_S, "the hidden member serves")
        killed.kill()
        project.finish(killed)
        (project.path / "kvstore.toml").write_text(SLOW)
        assert "Imported 800 keys" in project.run("local", "--detach").stdout
        wait_until(lambda: bool(counts), WAIT_S, "the program connects")
    finally:
        is_over.set()
        poller.join()
    assert counts == {len(MANY)}


def test_a_killed_reset_is_never_served_and_is_finished_by_the_next(project):
    prepare(project, {}, SLOW)
    cluster = project.detach()
    prepare(project, MANY, SLOW)
    resetting = project.start("local", "--reset")
    with client_of(cluster) as client:
        wait_until(lambda: client.value("key/0"), WAIT_S, "the reset has begun", poll_s=0.01)
    os.kill(cluster["pid"], signal.SIGKILL)
    assert "run the same command again" in project.finish(resetting).stderr
    wait_until(lambda: not runs(cluster["pid"]), WAIT_S, "the cluster has ended")
    refused = project.run("local", "--detach")
    assert refused.returncode == 1 and "To finish it, add --reset" in refused.stderr
    with client_of(project.detach("--reset")) as client:
        assert contents(client) == MANY


def test_an_import_that_exceeds_the_quota_finishes_once_that_is_raised(project):
    keys = {f"key/{number:02}": "x" * 100_000 for number in range(30)}
    prepare(project, keys, 'flags = "--quota-backend-bytes=1000000"')
    for _ in range(2):
        refused = project.run("local", *SMALL, "--detach")
        assert refused.returncode == 1 and "raise the members' flag --quota" in refused.stderr
    with client_of(project.detach("--flags=--quota-backend-bytes=100000000")) as client:
        assert (contents(client), list(client.list_alarms().alarms)) == (keys, [])


@pytest.mark.long
def test_three_members_with_tls_are_reset_in_spite_of_a_partition(project):
    prepare(project, KEYS, "tls = true\nfaults = true")
    cluster = project.detach("--size=3")
    with client_of(cluster | {"urls": cluster["urls"][1:]}) as client:
        client.put("other", "x")
        assert project.run("fault", "partition", "infra1").returncode == 0
        assert project.run("local", "--reset").returncode == 0
        assert contents(client) == KEYS
