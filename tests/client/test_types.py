"""A user's type checker sees the real signatures through the wrappers."""

import subprocess
import sys

import pytest

PROGRAM = """
from typing import assert_type
from kvstore.client import AsyncClient, Client, Entry, Event, Key, Put

def blocking(etcd: Client) -> None:
    assert_type(etcd.value("k"), str | None)
    assert_type(etcd.value(b"k"), bytes | None)
    assert_type(next(etcd.scan("k")), Entry[str])
    assert_type(etcd.update("n", lambda old: str(int(old or 0) + 1)), str)
    assert_type(etcd.transact(["n"], len), int)
    with etcd.mirror("c/") as config, etcd.election("e").campaign("me") as term:
        assert_type(config["c/a"], str)
        assert_type(term.lost.wait(1), bool)
        term.txn(Key("k").value == "v", then=[Put("k", lease=term.lease)])
    etcd.put("k", 1)  # type: ignore[arg-type]

async def asynchronous(etcd: AsyncClient) -> None:
    assert_type((await etcd.lock("l")).revision, int)
    async with etcd.events(b"k") as events:
        assert_type(await anext(events), Event[bytes])
"""


@pytest.mark.long
def test_a_users_program_is_checked(tmp_path):
    command = [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "-c", PROGRAM]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
