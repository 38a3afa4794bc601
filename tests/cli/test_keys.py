"""``kvstore put | get | del | watch`` on a real cluster, side by side with etcdctl."""

import contextlib
import io
import itertools
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from concurrent import futures
from pathlib import Path

import pytest

from kvstore.cli.main import main
from kvstore.client import Client
from kvstore.cluster.cluster import Cluster
from tests.harness.etcd_programs import etcd_binary

pytestmark = pytest.mark.medium

ROOT = Path(__file__).parents[2]
KVSTORE = (sys.executable, "-m", "kvstore")
ETCDCTL = (etcd_binary("etcdctl"),)
CTRL_C = 130
HANGS_S = 60.0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(1, tmp_path_factory.mktemp("keys"), links=False) as started:
        started.start()
        with Client(started.endpoints) as client:
            client.put(b"seen/a", b"1")
            client.put(b"seen/a", b"2")
            client.put(b"seen/b", b"two\nlines")
            client.put(b"seen/c", b"3")
            client.delete(b"seen/c")
        yield started


def environment(endpoints: Sequence[str], **more: str) -> dict[str, str]:
    kept = {name: text for name, text in os.environ.items() if not name.startswith("ETCD")}
    return {**kept, "PYTHONPATH": str(ROOT), "ETCDCTL_ENDPOINTS": ",".join(endpoints), **more}


def run(
    program: Sequence[str], cluster: Cluster, words: Sequence[str], stdin: str = "", **more: str
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*program, *words],
        env=environment(cluster.endpoints[:1], **more),
        input=stdin,
        capture_output=True,
        text=True,
        timeout=30,
    )


@pytest.mark.parametrize(
    "words",
    [
        "get seen/a",
        "get seen/a -w json",
        "get seen/ --prefix",
        "get --prefix seen/ --limit 1 -w json",
        "get seen/a seen/b --keys-only",
        "get --from-key seen/b --print-value-only",
        "get seen/ --prefix --hex",
        "get --from-key seen/b --print-value-only --hex",
        "get seen/ --prefix --sort-by modify --order descend",
        "get seen/a --rev 2 --consistency s",
        "get seen/none",
        "get seen/a --rev 1000",
        "get",
        "get seen/a b --prefix",
        "get seen/a --prefix --from-key",
        "del seen/none",
        "del",
        "put",
        "put x",
        "put x y --ignore-value",
        "put x y --lease 7b",
        "put -- ",
    ],
)
def test_etcdctl_says_the_same(
    cluster: Cluster,
    words: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO()))
    code = main(words.split(), environment(cluster.endpoints[:1]))
    out, err = capsys.readouterr()
    theirs = run(ETCDCTL, cluster, words.split())
    assert (code, out) == (theirs.returncode, theirs.stdout)
    assert err.splitlines()[-1:] == theirs.stderr.splitlines()[-1:]


def test_writes_print_what_was_there_before(cluster: Cluster) -> None:
    assert run(KVSTORE, cluster, ["put", "w", "1"]).stdout == "OK\n"
    assert run(KVSTORE, cluster, ["put", "--prev-kv", "w", "--", "-2"]).stdout == "OK\nw\n1\n"
    assert run(KVSTORE, cluster, ["del", "w", "--prev-kv"]).stdout == "1\nw\n-2\n"


def test_a_value_may_come_from_standard_input(cluster: Cluster) -> None:
    run(KVSTORE, cluster, ["put", "stdin"], stdin="from\nthere")
    assert run(ETCDCTL, cluster, ["get", "stdin"]).stdout == "stdin\nfrom\nthere\n"


def test_flags_may_stand_before_the_command_and_win_over_variables(cluster: Cluster) -> None:
    flag = f"--endpoints={cluster.endpoints[0]}"
    done = run(KVSTORE, cluster, [flag, "get", "seen/a"], ETCDCTL_ENDPOINTS="127.0.0.1:1")
    assert done.stdout == "seen/a\n2\n"


def test_the_count_is_printed(cluster: Cluster) -> None:
    assert run(KVSTORE, cluster, ["get", "seen/", "--prefix", "--count-only"]).stdout == "2\n"


def test_without_a_server_its_address_is_named(cluster: Cluster) -> None:
    done = run(KVSTORE, cluster, ["put", "a", "b", "--endpoints=127.0.0.1:1", "--dial-timeout=1ms"])
    assert done.returncode == 1
    assert done.stderr == (
        "Error: context deadline exceeded: no connection to 127.0.0.1:1 (Connection refused)\n"
    )


@pytest.mark.parametrize(
    "error", ["timeout", "reset", pytest.param("hang", marks=pytest.mark.long)]
)
def test_a_write_of_unknown_outcome_is_called_that(tmp_path: Path, error: str) -> None:
    with Cluster(1, tmp_path, links=False, call_faults=True) as cluster:
        cluster.start()
        with cluster.lose_answer(error=error):
            done = run(KVSTORE, cluster, ["put", "unknown", "1", "--command-timeout=3s"])
        assert cluster.client(timeout_s=HANGS_S).value("unknown") == "1"
    assert done.returncode == 1
    assert done.stderr.startswith("Error: ")
    assert "The write may have taken effect all the same" in done.stderr


@contextlib.contextmanager
def watching(
    program: Sequence[str], endpoints: Sequence[str], words: Sequence[str]
) -> Iterator[subprocess.Popen[str]]:
    """Run a watch; end it with Ctrl-C, or when it has hung for a minute."""
    command = [*program, "watch", *words]
    with subprocess.Popen(
        command, env=environment(endpoints), stdout=subprocess.PIPE, text=True
    ) as process:
        hangs = threading.Timer(HANGS_S, process.kill)
        hangs.start()
        try:
            yield process
        finally:
            hangs.cancel()
            process.send_signal(signal.SIGINT)


def lines(process: subprocess.Popen[str], count: int) -> list[str]:
    assert process.stdout is not None
    found = [process.stdout.readline() for _ in range(count)]
    assert all(found), "the watch has ended"
    return found


@pytest.mark.parametrize(("flags", "count"), [([], 15), (["-w", "json"], 1)])
def test_a_watch_prints_history_as_etcdctl_does(
    cluster: Cluster, flags: list[str], count: int
) -> None:
    words = ["seen/", "--prefix", "--rev=2", *flags]
    with watching(KVSTORE, cluster.endpoints[:1], words) as process:
        ours = lines(process, count)
    with watching(ETCDCTL, cluster.endpoints[:1], words) as theirs:
        assert ours == lines(theirs, count)
    assert process.returncode == CTRL_C


@pytest.mark.etcd(links=False, environment=False)
@pytest.mark.long
def test_a_watch_misses_nothing_while_its_member_is_away(etcd_cluster: Cluster) -> None:
    cluster = etcd_cluster
    with (
        watching(KVSTORE, cluster.endpoints[:1], ["moving"]) as process,
        Client(cluster.endpoints) as client,
        futures.ThreadPoolExecutor(1) as thread,
    ):
        # Nothing tells when a watch stands: write until the first change is seen.
        first = thread.submit(lines, process, 3)
        written = itertools.count()
        while not first.done():
            client.put(b"moving", b"%d" % next(written))
            futures.wait([first], 0.02)
        cluster.kill(0)
        with Client(cluster.endpoints[cluster.leader()]) as others:
            others.put(b"moving", b"away")
        cluster.start(0)
        seen = [first.result()[2], *iter(lambda: lines(process, 3)[2], "away\n")]
        assert seen == [f"{i}\n" for i in range(int(seen[0]), next(written))]


def test_a_watch_of_compacted_history_ends_as_in_etcdctl(cluster: Cluster) -> None:
    run(ETCDCTL, cluster, ["compact", "4"])
    words = ["watch", "seen/a", "--rev=2"]
    ours, theirs = (run(program, cluster, words) for program in (KVSTORE, ETCDCTL))
    assert (ours.returncode, ours.stderr) == (theirs.returncode, theirs.stderr)
    assert ours.stderr.startswith("watch was canceled (etcdserver: mvcc: required revision")
