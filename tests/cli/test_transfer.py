"""``kvstore export`` and ``import`` on real members."""

import json
import signal
import subprocess

import pytest

from kvstore.client import Client, Put
from kvstore.testing import User
from kvstore.transfer.importer import Conflict, Importer
from kvstore.transfer.records import Record
from tests.cli.here import kvstore, output
from tests.cli.terminal import KVSTORE, on_terminal
from tests.dashboard.monitor.shell import HOSTILE
from tests.harness.etcdctl import run_etcdctl

pytestmark = [pytest.mark.medium, pytest.mark.etcd(size=1, links=False)]


def contents(cluster):
    return {entry.key: entry.value for entry in cluster.client(timeout_s=60).scan(b"")}


def lines(**pairs):
    return "".join(json.dumps({"key": k, "value": v}) + "\n" for k, v in pairs.items()).encode()


def test_an_export_and_etcdctls_json_bring_back_all_keys_without_a_lease(shared_etcd, tmp_path):
    client = shared_etcd.client(timeout_s=60)
    client.txn(then=[Put(data, data) for data in HOSTILE] + [Put(b"\0", b"")])
    before, revision = (
        contents(shared_etcd),
        client.put("lock", lease=client.lease(600)).header.revision,
    )
    theirs = run_etcdctl(["get", "", "--prefix", "-w", "json"], shared_etcd.endpoints, None, 60)
    client.put("later", "")
    ours = output(shared_etcd, f"export --rev {revision}")
    for text, flag in ((ours, ""), (theirs.stdout, "--encoding=base64")):
        client.delete("", prefix=True)
        (tmp_path / "file").write_text(text)
        said = output(shared_etcd, f"import {tmp_path}/file {flag}")
        assert said.startswith(
            "Imported 8 keys: 8 new, 0 overwritten, 0 unchanged.\nLeft out 1 key"
        )
        assert contents(shared_etcd) == before
    assert "1 new, 0 overwritten, 8 unchanged" in output(
        shared_etcd, f"import {tmp_path}/file {flag} --leased"
    )
    assert client.entry("lock").lease == 0


def test_another_value_is_replaced_only_when_asked(shared_etcd):
    client = shared_etcd.client(timeout_s=60)
    revision = client.txn(then=[Put("b", "old"), Put("c", "3")]).revision
    file = lines(a="1", b="2", c="3")
    refused = kvstore(shared_etcd, "import -", file)
    assert (refused.returncode, 'other values for 1 key ("b")' in refused.stderr) == (1, True)
    counts = "3 keys: 1 new, 1 overwritten, 1 unchanged.\n"
    assert output(shared_etcd, "import - --overwrite --dry-run", file) == f"Would import {counts}"
    assert client.get("a").header.revision == revision
    assert output(shared_etcd, "import - --overwrite", file) == f"Imported {counts}"
    assert contents(shared_etcd) == {b"a": b"1", b"b": b"2", b"c": b"3"}
    assert client.entry("c").version == 1


def test_a_list_of_keys_only_never_empties_values(shared_etcd):
    shared_etcd.client(timeout_s=60).put("a", "1")
    file = b'{"header": {}, "kvs": [{"key": "YQ==", "mod_revision": 2}]}'
    done = kvstore(shared_etcd, "import - --encoding=base64 --overwrite", file)
    assert (done.returncode, "--keys-only" in done.stderr) == (3, True)
    assert contents(shared_etcd) == {b"a": b"1"}
    output(shared_etcd, "import - --overwrite", lines(a=""))
    assert "1 unchanged" in output(shared_etcd, "import - --encoding=base64", file)


@pytest.mark.parametrize("flag", ["--keys-only", "--count-only", "--limit=1"])
def test_a_partial_listing_is_refused_even_after_a_whole_one(shared_etcd, flag):
    client = shared_etcd.client(timeout_s=60)
    client.txn(then=[Put("a", "1"), Put("b1", "2"), Put("b2", "3")])
    whole, partial = (
        output(shared_etcd, f"get {words} -w json") for words in ("a", f"b --prefix {flag}")
    )
    client.delete("", prefix=True)
    for file in (partial, whole + partial):
        assert kvstore(shared_etcd, "import - --encoding=base64", file.encode()).returncode == 3
    assert contents(shared_etcd) == {}


def test_empty_values_and_an_empty_export_are_imported_when_asked(shared_etcd):
    assert output(shared_etcd, "export") == ""
    for file in (b"", b" \n", "".encode("utf-16")):
        done = kvstore(shared_etcd, "import -", file)
        assert (done.returncode, "pass --allow-empty" in done.stderr) == (3, True)
    for line, file in [("import - --allow-empty", b""), ("import -", b'[] {"header": {}}')]:
        assert output(shared_etcd, line, file).startswith("Imported 0 keys")
    file = b'{"header": {}, "kvs": [{"key": "YQ==", "mod_revision": 2}]}'
    assert "pass --empty-values" in kvstore(shared_etcd, "import - --encoding=base64", file).stderr
    output(shared_etcd, "import - --encoding=base64 --empty-values", file)
    assert contents(shared_etcd) == {b"a": b""}


def test_an_export_that_fails_before_its_first_key_is_not_an_empty_one(shared_etcd):
    failed = kvstore(shared_etcd, "export --rev 1000000000")
    done = kvstore(shared_etcd, "import - --allow-empty", failed.stdout.encode())
    assert (failed.returncode, done.returncode, "did not finish" in done.stderr) == (1, 3, True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, -15), (signal.SIGKILL, -9)]
)
def test_an_export_that_a_signal_ends_is_refused_and_a_closed_pipe_fails(shared_etcd, number, code):
    output(shared_etcd, "import -", lines(**{f"k{n}": "x" * 1000 for n in range(500)}))
    words = ("export", f"--endpoints={shared_etcd.endpoints[0]}", "--command-timeout=60s")
    with subprocess.Popen([*KVSTORE, *words], stdout=subprocess.PIPE) as export:
        file = export.stdout.readline()
        export.send_signal(number)
        file += export.stdout.read()
    assert (export.returncode, kvstore(shared_etcd, "import -", file).returncode) == (code, 3)
    with subprocess.Popen([*KVSTORE, *words], stdout=subprocess.PIPE) as export:
        export.stdout.readline()
    assert export.returncode == 128 + signal.SIGPIPE


@pytest.mark.parametrize(
    ("last", "why"),
    [
        (b"{", "line 301: this is not JSON"),
        (lines(k7="other"), 'line 301: "k7" has another value in line 8'),
        (lines(z="x" * 1_600_000), "line 301: the server refuses this value"),
    ],
    ids=["syntax", "twice", "size"],
)
def test_a_fault_in_the_last_line_keeps_everything_from_being_written(shared_etcd, last, why):
    done = kvstore(shared_etcd, "import -", lines(**{f"k{n}": "" for n in range(300)}) + last)
    assert (done.returncode, why in done.stderr) == (3, True), done.stderr
    assert contents(shared_etcd) == {}


@pytest.mark.etcd(size=1, links=False, users={"app": User("secret", read="", write="a")})
def test_so_does_a_missing_permission(etcd):
    file = lines(**{f"a{n}": "" for n in range(300)}, z="")
    done = kvstore(etcd, "import - --user app:secret", file)
    assert (done.returncode, "permission denied" in done.stderr) == (1, True)
    assert contents(etcd) == {}


@pytest.mark.etcd(size=1, links=False, call_faults=True, flags=["--max-txn-ops=20"])
def test_lost_answers_and_a_low_limit_write_each_key_once(etcd):
    pairs = {f"k{n}": "x" * 400_000 * (n < 8) for n in range(200)}
    with etcd.lose_answer(count=4, rate=0.5):
        output(etcd, "import -", lines(**pairs))
    entries = list(etcd.client(timeout_s=60).scan(""))
    assert {entry.key: entry.value for entry in entries} == pairs
    assert {entry.version for entry in entries} == {1}


def test_a_key_that_appears_after_the_check_is_not_overwritten(shared_etcd):
    importer = Importer(lambda *_: None)
    with Client(shared_etcd.endpoints, timeout_s=60) as client:
        importer.read([Record(b"a", b"ours", False, 1)], leased=False)
        importer.compare(client)
        client.put("a", "theirs")
        with pytest.raises(Conflict, match='"a" got another value during the import'):
            importer.write(client, overwrite=False)
        assert client.value("a") == "theirs"
    importer.close()


@pytest.mark.long
def test_a_terminal_shows_progress_and_a_full_disk_fails_the_export(shared_etcd):
    output(shared_etcd, "import -", lines(**{f"k{n}": "" for n in range(300)}))
    words = ("export", f"--endpoints={shared_etcd.endpoints[0]}", "--command-timeout=60s")
    run = on_terminal("stderr", *words, environment={"TQDM_MININTERVAL": "0"})
    assert (" 300/300 " in run.terminal, run.piped.count("\n")) == (True, 300)
    with open("/dev/full", "w") as full:
        done = subprocess.run([*KVSTORE, *words], stdout=full, stderr=subprocess.PIPE, text=True)
    assert (done.returncode, done.stderr) == (1, "Error: [Errno 28] No space left on device\n")
