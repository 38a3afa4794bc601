"""A file that a member may not use ends its start with one line, whose advice works."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from kvstore.client import Client, ClientError
from kvstore.cluster.processes.launch import PROGRAM
from tests.client.peers import eventually
from tests.harness.cluster import OURS_ONLY, Cluster

pytestmark = [
    OURS_ONLY,
    pytest.mark.skipif(
        os.geteuid() != 0 or not shutil.which("setpriv"), reason="needs root and setpriv"
    ),
]

AS_USER = ("setpriv", "--bounding-set=-dac_override,-dac_read_search,-fowner", *PROGRAM)
"""Root without its privileges: it still reaches the interpreter, wherever that is."""
OTHER_USER = 54321
DENIALS = {
    "foreign": lambda path: (os.chown(path, OTHER_USER, OTHER_USER), path.chmod(0o700)),
    "closed": lambda path: path.chmod(0),
    "read-only": lambda path: path.chmod(0o500),
    "write-only": lambda path: path.chmod(0o200),
}


@pytest.fixture
def one(tmp_path):
    with Cluster(1, tmp_path, AS_USER) as cluster:
        yield cluster


def fill(one):
    one.start()
    one.client(0).put(b"kept", b"1")
    one.stop(0)


def serves(member):
    with Client([member.endpoint], timeout_s=0.2) as client:
        try:
            return bool(client.get("kept"))
        except ClientError:
            return False


def refusal(one, *flags):
    """Start the member. Return why it has ended, or None if it serves."""
    [member] = one.members
    one.launch(0, *flags)
    eventually(lambda: not member.running or serves(member))
    if member.running:
        return None
    log = member.log_path.read_text()
    assert member.wait_exit() == 1, log
    assert "Traceback" not in log, log
    lines = [json.loads(line) for line in log.splitlines()]
    last = next(line for line in reversed(lines) if line["level"] in ("error", "fatal"))
    return last.get("error", last["msg"])


def deny_and_follow_the_advice(one, path, denial):
    DENIALS[denial](path)
    if text := refusal(one):
        assert f"and {path} is " in text or denial == "write-only", text
        assert "damaged" not in text
        subprocess.run(text.partition("is this member's: ")[2], shell=True, check=True)
        assert refusal(one) is None
    assert one.client(0).get(b"kept").kvs[0].value == b"1"
    one.stop(0)
    return text


def test_a_directory_that_another_user_has_restored_is_refused_with_the_command(one):
    fill(one)
    data = one.members[0].data_dir
    assert deny_and_follow_the_advice(one, data, "foreign").endswith(f"chown -R 0 {data}")


@pytest.mark.long
@pytest.mark.parametrize("denial", DENIALS)
def test_whichever_file_of_the_data_directory_is_denied_no_data_is_lost(one, denial):
    fill(one)
    data, refused = one.members[0].data_dir, 0
    for path in [data, *data.rglob("*")]:
        refused += bool(deny_and_follow_the_advice(one, path, denial))
        subprocess.run(f"chown -R 0 '{data}' && chmod -R u+rwX '{data}'", shell=True, check=True)
    assert refused >= 3


def test_a_foreign_directory_that_the_member_does_not_use_is_no_obstacle(one):
    fill(one)
    found = one.members[0].data_dir / "lost+found"
    found.mkdir()
    assert deny_and_follow_the_advice(one, found, "foreign") is None


@pytest.mark.parametrize(
    "flags",
    [
        "--data-dir={}/data",
        "--config-file={}/config.yaml",
        "--cert-file={}/a.crt --key-file={}/a.key --listen-client-urls=https://127.0.0.1:0",
        *(
            pytest.param(flags, marks=pytest.mark.long)
            for flags in (
                "--wal-dir={}/wal",
                "--log-outputs={}/log",
                "--log-outputs={}/log --enable-log-rotation",
                "--auth-token=jwt,pub-key={}/key.pem,sign-method=RS256",
                "--listen-client-urls=unix://{}/socket",
                "--peer-cert-file={}/a.crt --peer-key-file={}/a.key"
                " --listen-peer-urls=https://127.0.0.1:0",
            )
        ),
    ],
)
def test_a_path_below_a_closed_directory_names_that_directory(one, tmp_path, flags):
    closed = tmp_path / "closed"
    closed.mkdir()
    DENIALS["foreign"](closed)
    assert refusal(one, *flags.replace("{}", str(closed)).split()).endswith(
        f"This member runs as root (uid 0), and {closed} is drwx------ and belongs to uid"
        f" {OTHER_USER}. Give that user access to it, or use another path"
    )


@pytest.mark.parametrize("has_data", [False, True])
def test_a_read_only_mount_is_named(one, has_data):
    if subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
        pytest.skip("this user may not create a mount namespace")
    data = Path(one.members[0].data_dir)
    data.mkdir(exist_ok=True)
    if has_data:
        fill(one)
    mount = 'mount --bind -o ro "$0" "$0" && exec "$@"'
    one.program = ("unshare", "--mount", "sh", "-c", mount, str(data), *PROGRAM)
    assert re.search(f"Read-only file system.*Mount {data} for writing", refusal(one))
