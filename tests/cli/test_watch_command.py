"""``kvstore watch KEY -- COMMAND``."""

import os
import signal
import subprocess
import sys

import pytest

from tests.cli.here import kvstore
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment
from tests.harness.etcd_programs import etcd_binary

pytestmark = [pytest.mark.medium, pytest.mark.etcd(links=False)]

UNTIL_DELETED = (
    "sh",
    "-c",
    """env | grep ^ETCD_WATCH_ | sort; cat; [ "$ETCD_WATCH_EVENT_TYPE" != '"DELETE"' ]""",
)
HANGS = "import os, signal, time; {}; print(os.getpid(), flush=True); time.sleep(600)"


def environment(cluster, **more):
    patient = {"ETCDCTL_COMMAND_TIMEOUT": "60s", "ETCDCTL_DIAL_TIMEOUT": "60s"}
    return clean_environment({"ETCDCTL_ENDPOINTS": cluster.endpoints[0], **patient, **more})


@pytest.mark.parametrize(
    ("keys", "variables"),
    [
        (["v/", "--prefix"], {}),
        ([], {"ETCDCTL_WATCH_KEY": "v/", "ETCDCTL_WATCH_RANGE_END": "v0"}),
    ],
)
def test_the_command_gets_the_variables_that_etcdctl_gives(shared_etcd, tmp_path, keys, variables):
    client, key = shared_etcd.client(timeout_s=HANGS_S), b"v/$(touch ran)`touch ran`"
    every_byte = bytes(range(256)).replace(b"\x7f", b"")  # whose escape depends on Go's version
    value = every_byte + "\u00e9\u00a0\U0001f600\U000e0001".encode()
    revision = client.put(key, value).header.revision
    client.put("unrelated", "1")
    client.delete(key)
    ours, theirs = (
        subprocess.run(
            [*program, "watch", *keys, f"--rev={revision}", "--", *UNTIL_DELETED],
            env=environment(shared_etcd, **variables),
            input=b"not for the command",
            capture_output=True,
            cwd=tmp_path,
            timeout=HANGS_S,
        )
        for program in (KVSTORE, [etcd_binary("etcdctl")])
    )
    assert (ours.returncode, ours.stdout, ours.stderr) == (1, theirs.stdout, theirs.stderr)
    assert (ours.stdout.count(b"ETCD_WATCH_KEY="), list(tmp_path.iterdir())) == (2, [])


def test_a_key_may_start_with_a_dash(shared_etcd):
    revision = shared_etcd.client(timeout_s=HANGS_S).put("-k", "v").header.revision
    done = kvstore(shared_etcd, f"watch --rev {revision} -- -k -- false")
    assert (done.returncode, done.stdout) == (1, "PUT\n-k\nv\n")


@pytest.mark.parametrize(
    ("number", "setup"),
    [
        pytest.param(signal.SIGINT, "pass", marks=pytest.mark.long),
        (signal.SIGTERM, "pass"),
        pytest.param(signal.SIGTERM, "signal.signal(15, signal.SIG_IGN)", marks=pytest.mark.long),
    ],
)
def test_a_signal_ends_the_command_and_then_the_watch(shared_etcd, number, setup):
    revision = shared_etcd.client(timeout_s=HANGS_S).put("s", "v").header.revision
    words = ["watch", "s", f"--rev={revision}", "--", sys.executable, "-c", HANGS.format(setup)]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([*KVSTORE, *words], env=environment(shared_etcd), **pipes) as watch:
        try:
            pid = int([watch.stdout.readline() for _ in range(4)][-1])
            watch.send_signal(number)
            assert watch.communicate(timeout=HANGS_S) == (b"", b"")
        finally:
            watch.kill()
    assert watch.returncode in (128 + number, -number)
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
