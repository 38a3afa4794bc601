"""``kvstore history`` as a real process, against kvstore and etcd."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.cli.history import read
from kvstore.client import Client, Event
from kvstore.cluster.cluster import PROGRAM, Cluster
from kvstore.cluster.processes.launch import free_ports
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment, on_terminal
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.long

PATIENT = ("--dial-timeout=60s", "--command-timeout=60s")
PROGRAMS = {"kvstore": PROGRAM, "etcd": (etcd_binary("etcd"),)}
ONE_SERVER = pytest.mark.parametrize("cluster", ["kvstore"], indirect=True)
"""For tests of how the command prints, which does not depend on the server."""


@pytest.fixture(params=PROGRAMS)
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    """One member, new for each test, because revisions and compactions concern all keys."""
    with Cluster(1, tmp_path, program=PROGRAMS[request.param], links=False) as started:
        started.start()
        yield started


def run(*words: str | bytes, **environment: str) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(
        [*KVSTORE, *words], capture_output=True, timeout=HANGS_S, env=clean_environment(environment)
    )


def history(cluster: Cluster, *words: str | bytes, **environment: str) -> str:
    done = run("--endpoints", cluster.endpoints[0], "history", *PATIENT, *words, **environment)
    assert (done.returncode, done.stderr) == (0, b"")
    return done.stdout.decode()


def test_each_life_of_a_deleted_key_is_shown(cluster: Cluster) -> None:
    client = cluster.client()
    client.put("app", '{"spec":{"replicas":3,"image":"a"}}')
    client.put("app", '{"spec":{"replicas":5,"image":"a"}}')
    client.delete("app")
    client.put("apple", "another key")
    client.put("app", "again")
    client.delete("app")
    assert history(cluster, "app") == (
        "revision 7: deleted\n- again\n\n"
        "revision 6: created\n+ again\n\n"
        'revision 4: deleted\n- {"spec":{"replicas":5,"image":"a"}}\n\n'
        "revision 3: changed (version 2)\n- .spec.replicas: 3\n+ .spec.replicas: 5\n\n"
        'revision 2: created\n+ {"spec":{"replicas":3,"image":"a"}}\n'
    )
    assert history(cluster, "none") == 'The key "none" has never existed.\n'


def test_what_compaction_and_the_limit_cut_is_named(cluster: Cluster) -> None:
    client = cluster.client()
    for value in "abc":
        client.put("key", value)
    client.put("gone", "x")
    client.delete("gone")
    client.compact(client.put("other", "x").header.revision)
    client.put("key", "d")
    client.delete("key")
    boundary = "History before revision 7 is compacted, including 2 earlier versions of this key.\n"
    newest = "revision 9: deleted\n- d\n\nrevision 8: changed (version 4)\n- c\n+ d\n\n"

    oldest = "revision 4: oldest value left (version 3)\n  c\n\n"
    assert history(cluster, "key") == newest + oldest + boundary
    assert history(cluster, "key", "-n2") == f"{newest}--limit hides 1 older change.\n{boundary}"
    assert history(cluster, "gone") == (
        'The key "gone" has not existed since revision 7.\n'
        "History before revision 7 is compacted.\n"
    )
    assert json.loads(history(cluster, "key", "--limit=2", "-w", "json")) == {
        "key": "a2V5",
        "compact_revision": 7,
        "more": True,
        "changes": [
            {"revision": 9, "type": "DELETE"},
            {"revision": 8, "type": "PUT", "version": 4, "value": "ZA=="},
        ],
    }


def test_a_compaction_at_any_revision_is_found(cluster: Cluster) -> None:
    client = cluster.client()
    for number in range(4):
        client.put("key", str(number))
    for revision in range(2, 6):
        client.compact(revision)
        found = read(client, b"key")
        assert found.compact_revision == revision
        assert [(c.revision, c.version) for c in found.changes] == [
            (kept, kept - 1) for kept in range(5, revision - 1, -1)
        ]


def test_a_compaction_while_reading_is_noticed(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, replay, pending = cluster.client(), Client.history, [3]
    for value in "abc":
        client.put("key", value)

    def compact_first(self: Client, key: bytes, timeout_s: float) -> list[Event[bytes]]:
        if pending:
            self.compact(pending.pop())
        return replay(self, key, timeout_s=timeout_s)

    monkeypatch.setattr(Client, "history", compact_first)
    found = read(client, b"key")
    assert (found.compact_revision, [change.version for change in found.changes]) == (3, [3, 2])


@ONE_SERVER
def test_only_colours_reach_a_terminal_and_only_if_wanted(cluster: Cluster) -> None:
    cluster.client().put(b"key", b"\x1b]0;title\x07\r\xff\xc2\x9b")
    words = ("history", "key", f"--endpoints={cluster.endpoints[0]}", *PATIENT)
    heading, added = "revision 2: created", r"+ \x1b]0;title\x07\x0d\xff\xc2\x9b"

    coloured = f"\x1b[1m{heading}\x1b[0m\r\n\x1b[32m{added}\x1b[0m\r\n"
    assert on_terminal("stdout", *words) == (0, coloured, "")
    for variables in ({"NO_COLOR": "1"}, {"TERM": "dumb"}):
        plain = on_terminal("stdout", *words, environment=variables)
        assert plain == (0, f"{heading}\r\n{added}\r\n", "")
    assert on_terminal("stderr", *words) == (0, "", f"{heading}\n{added}\n")


@ONE_SERVER
def test_any_key_can_be_named_and_is_printed_safely(cluster: Cluster) -> None:
    cluster.client().put(b"-\xff", "日")
    assert history(cluster, "--", b"-\xff").endswith("+ 日\n")
    assert history(cluster, "--", b"-\xff", PYTHONIOENCODING="latin-1").endswith("+ 日\n")
    assert history(cluster, b"\x1b\xfe") == 'The key "\\x1b\\xfe" has never existed.\n'


def test_tls_and_users_are_given_as_for_etcdctl(tmp_path: Path) -> None:
    with Cluster(1, tmp_path, links=False, tls=True, users={"app": "secret"}) as cluster:
        cluster.start()
        cluster.client().put("key", "value")
        assert cluster.tls is not None
        cacert = f"--cacert={cluster.tls.cacert}"
        assert "+ value" in history(cluster, "key", cacert, ETCDCTL_USER="app:secret")
        done = run("history", "key", cacert, "--user=app:wrong", *PATIENT,
                   ETCDCTL_ENDPOINTS=cluster.endpoints[0])  # fmt: skip
        assert (done.returncode, done.stdout) == (1, b"")
        assert done.stderr.startswith(b"Error: etcdserver: authentication failed")


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("key --dial-timeout=0.2s --command-timeout=0.2s", 1, b"no connection to 127.0.0.1"),
        ("key --limit=-1", 2, b"is not a number of changes"),
        ("", 2, b"required: KEY"),
    ],
)
def test_a_failure_is_explained(words: str, code: int, said: bytes) -> None:
    done = run("history", f"--endpoints=127.0.0.1:{free_ports(1)[0]}", *words.split())
    assert (done.returncode, done.stdout) == (code, b"")
    assert said in done.stderr
