"""Kubernetes' objects in the commands and in the chaos report."""

import html
import subprocess
import sys
from itertools import takewhile

import pytest
import yaml

from kvstore.api import summaries
from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.run import Change
from kvstore.pb import kv_pb2, rpc_pb2
from kvstore.testing.report import key_tables
from tests.cli.here import kvstore, output
from tests.text.kube.values import DB, WEB, deployment, field, secret

ENCODED = "aHVudGVyMg=="
"""The password hunter2, as kubectl shows it."""


@pytest.fixture
def store(shared_etcd):
    client = shared_etcd.client()
    client.put(WEB, deployment(5))
    client.put(WEB, deployment(7))
    client.put(DB, secret("old"))
    client.put(DB, secret("hunter2"))
    return shared_etcd


@pytest.fixture
def first(store):
    """The revision that created the Deployment."""
    return store.client().get(WEB).kvs[0].create_revision


@pytest.mark.medium
def test_history_names_the_field_and_the_writer_of_a_deleted_object(store, first):
    store.client().delete(WEB)
    deleted, changed, created = output(store, ["history", WEB.decode(), "-n3"]).split("\n\n")[:3]
    assert changed.splitlines() == [
        f"revision {first + 1}: changed (version 2) by kubectl",
        "~ .spec.replicas: 5 → 7",
    ]
    assert "-   replicas: 7" in deleted.splitlines()
    assert "+   replicas: 5" in created.splitlines()


@pytest.mark.medium
def test_get_decodes_only_on_request_and_leaves_other_values_alone(store, first):
    store.client().put("/registry/plain", "text")
    raw = output(store, ["get", WEB.decode(), "--print-value-only"])
    assert raw.encode(errors="surrogateescape") == deployment(7) + b"\n"
    decoded = yaml.safe_load(output(store, ["get", WEB.decode(), "--print-value-only", "--decode"]))
    assert decoded["spec"]["replicas"] == 7
    assert decoded["metadata"]["resourceVersion"] == str(first + 1)
    assert "\n/registry/plain\ntext\n" in output(store, "get --prefix --decode /registry/")
    refused = kvstore(store, "get --decode -w json a")
    assert (refused.returncode, "cannot be used with" in refused.stderr) == (128, True)


@pytest.mark.medium
@pytest.mark.parametrize("command", ["history", "get --decode"])
def test_a_secret_is_shown_only_on_request(store, command):
    hidden = output(store, f"{command} {DB.decode()}")
    assert ("(hidden)" in hidden, ENCODED in hidden, "hunter2" in hidden) == (True, False, False)
    assert ENCODED in output(store, f"{command} {DB.decode()} --show-secrets")


@pytest.mark.medium
def test_watch_prints_a_new_object_whole_and_then_its_changes(store, first):
    words = ["watch", "--decode", "--prefix", "/registry/", f"--rev={first}"]
    command = [sys.executable, "-m", "kvstore", *words, "--dial-timeout=60s"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, encoding="utf-8") as watch:
        try:
            lines = list(takewhile(lambda line: not line.startswith(".data."), watch.stdout))
        finally:
            watch.kill()
    created, changed, *_ = "".join(lines).split("PUT\n")[1:]
    assert "  replicas: 5\n" in created
    assert changed == f"{WEB.decode()}\nby kubectl\n.spec.replicas: 5 → 7\n"


def test_the_report_shows_objects_and_their_changes_as_text_and_no_secret():
    label = field(11, field(1, "a"), field(2, "<script>"))
    values = [(WEB, deployment(5)), (WEB, deployment(7)), (WEB, deployment(7, label))]
    values += [(DB, secret("hunter2")), (DB, secret("hunter2")[:-1])]
    changes = [
        Change.of(number, kv_pb2.KeyValue(key=key, value=value, mod_revision=number), deleted=False)
        for number, (key, value) in enumerate(values, 2)
    ]
    markup = key_tables.render(KeyHistory([], changes))
    assert "<script>" not in markup
    text = html.unescape(markup)
    for expected in ("  replicas: 5\n", "by kubectl<pre>.spec.replicas: 5 → 7", "<script>"):
        assert expected in text
    assert ENCODED not in text and "hunter2" not in text
    asked = summaries.of_request(rpc_pb2.PutRequest(key=DB, value=secret("hunter2"))).value
    assert asked == "(Secret shop/db)"
