"""The commands that are shown do in bash exactly what they claim."""

import os
import signal
import subprocess

import pytest

from kvstore.client.settings import Settings
from kvstore.client.values import decode
from kvstore.cluster.processes.launch import wait_until
from kvstore.dashboard.monitor import commands
from tests.dashboard.monitor.shell import HOSTILE, WAIT_S, environment, paste

pytestmark = [pytest.mark.long, pytest.mark.etcd(links=False)]


def exports(cluster):
    return commands.exports(Settings(""), cluster.endpoints[0])


@pytest.mark.parametrize("data", HOSTILE)
def test_any_bytes_are_written_read_and_deleted(shared_etcd, tmp_path, data):
    client, text = shared_etcd.client(timeout_s=WAIT_S), decode(data, "")

    def run(command):
        assert command.replace("\n", "").isprintable()
        return paste(f"{exports(shared_etcd)}\n{command}", tmp_path)

    client.put("bystander", "1")
    assert b"SUCCESS" in run(commands.guarded_put(text, text, 0, keep_lease=False))
    assert client.value(data) == data
    assert data + b"\n" + data in run(commands.on_key("get", text))
    assert b"FAILURE" in run(commands.guarded_put(text, "late", 0, keep_lease=False))
    assert b"FAILURE" in run(commands.guarded_delete(text, 1))

    lease = client.lease(600)
    revision = client.put(data, "old", lease=lease).header.revision
    run(commands.guarded_put(text, "", revision, keep_lease=True))
    entry = client.entry(data)
    assert (entry.value, entry.lease) == (b"", lease.id)
    run(commands.guarded_delete(text, entry.mod_revision))
    assert client.value(data) is None

    client.put(data + b"/child", "x")
    listing = commands.on_key("get", text, "--prefix", "--keys-only")
    assert b"/child" in run(commands.grep(listing, "/CHILD"))
    run(commands.on_key("del", text, "--prefix"))
    assert [entry.key for entry in client.scan("")] == ["bystander"]


@pytest.mark.parametrize("data", HOSTILE)
def test_any_key_is_watched(shared_etcd, tmp_path, data):
    revision = shared_etcd.client(timeout_s=WAIT_S).put(data, "seen").header.revision
    command = commands.on_key("watch", decode(data, ""), f"--rev={revision}")
    output = tmp_path / "output"
    with (
        output.open("wb") as file,
        subprocess.Popen(
            ["bash", "-c", f"{exports(shared_etcd)}\n{command}"],
            env=environment(),
            cwd=tmp_path,
            stdin=subprocess.PIPE,
            stdout=file,
            stderr=file,
            process_group=0,
        ) as shell,
    ):
        try:
            wait_until(lambda: output.read_bytes().endswith(b"\n"), WAIT_S, "any output")
            assert output.read_bytes().startswith(b"PUT")
            wait_until(lambda: data + b"\nseen" in output.read_bytes(), WAIT_S, "the event")
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.etcd(users={"o'neil": "se cr\\et"}, tls=True, links=False)
def test_the_shell_asks_once_for_the_password_and_a_transaction_gets_it(etcd, tmp_path):
    line = commands.exports(Settings("", etcd.tls, "o'neil", "se cr\\et"), etcd.client_urls[0])
    assert "se cr" not in line
    puts = [f"{line}\n{commands.guarded_put(key, '1', 0, keep_lease=False)}\n" for key in "ab"]
    output = paste(f"{{ {''.join(puts)} }} <<< 'se cr\\et'", tmp_path)
    assert (output.count(b"Password:"), output.count(b"SUCCESS")) == (1, 2)
