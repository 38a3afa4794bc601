"""Damage to the directories of ``kvstore local``, and the printed steps, run as they are printed.

Every case begins with a cluster that has an old and a new key. The old copies lack the new key.
"""

import contextlib
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from kvstore.cli.local.member_data import OVERWRITTEN
from kvstore.client import Client, ClientError
from kvstore.cluster.credentials.certs import Folder
from kvstore.testing import wait_until
from tests.cli.here import run_here
from tests.cli.local_process import COMMAND, ROOT
from tests.harness.ports import free_base_port

pytestmark = pytest.mark.long

WAIT_S = 300
STEP = re.compile(r"(?:To replace it|To go on with the newest data):\n  (.*)\n|again: (kill .*)\n")
SEEDS = range(int(os.environ.get("LOCAL_DAMAGE_SEEDS", "4")))


class Terminal:
    """Runs the cluster, and the steps that it prints."""

    def __init__(self, cwd: Path, port: int, *options: str, size: int = 3) -> None:
        self.cwd, self.ports = cwd, [port + 10 * i for i in range(size)]
        self.data = cwd / ".kvstore" / ("tls" if "--tls" in options else "local")
        self.login = {}
        if "--tls" in options:
            self.login["tls"] = Folder(self.data / "certs").of_user("root")
        # Without syncs, the logs are small enough to copy.
        fixed = ("--no-ui", f"--base-port={port}", f"--size={size}", "--flags=--unsafe-no-fsync")
        self.command = shlex.join([*COMMAND, *fixed, *options])
        self.steps: list[str] = []
        self.process = None
        self._read = 0

    @property
    def printed(self) -> str:
        return (self.cwd / "out").read_text()

    def shell(self, line: str) -> subprocess.Popen:
        with (self.cwd / "out").open("a") as out:
            env = {**os.environ, "PYTHONPATH": str(ROOT)}
            return subprocess.Popen(line, shell=True, cwd=self.cwd, env=env, stdout=out, stderr=out)

    def start(self, line: str = "") -> None:
        self.process = self.shell(f"exec {line or self.command}")
        self._read = len(self.printed)
        wait_until(
            lambda: "Ctrl-C stops" in self.printed[self._read :] or self.process.poll() is not None,
            WAIT_S,
            "the start ends",
        )

    def close(self) -> None:
        if self.process:
            self.process.terminate()
            self.process.wait(WAIT_S)
            print(self.printed)

    def client(self, number: int, timeout_s: float = 60) -> Client:
        limits = {"timeout_s": timeout_s, "dial_timeout_s": timeout_s}
        return Client(f"127.0.0.1:{self.ports[number]}", **limits, **self.login)

    def put(self, key: str) -> None:
        with self.client(0) as client:
            client.put(key, "1")
        assert key in wait_until(self.keys, WAIT_S, "all members have the key")

    def keys(self) -> set[str] | None:
        """Return the keys, which must be the same on all members; None unless all serve."""
        found = []
        for number in range(len(self.ports)):
            try:
                with self.client(number, timeout_s=2) as client:
                    found.append({kv.key.decode() for kv in client.get("", prefix=True).kvs})
            except ClientError:
                return None
        assert all(keys == found[0] for keys in found)
        return found[0]

    def wait_for_step(self) -> None:
        wait_until(lambda: STEP.search(self.printed, self._read), WAIT_S, "a step is printed")

    def follow_steps(self) -> set[str]:
        """Run the latest printed step until all members serve; return their keys."""

        def advance() -> set[str] | None:
            has_ended = self.process.poll() is not None
            if not (steps := STEP.findall(self.printed, self._read)):
                assert not has_ended, "it has ended without a step"
                return self.keys()
            self.steps.append(step := "".join(steps[-1]))
            assert len(self.steps) <= 3, "the steps go in a circle"
            if "--repair" in step:
                assert self.process.wait(WAIT_S) == 1
                self.start(step)
                if "add --yes" in self.printed[self._read :]:
                    self.start(f"{step} --yes")
            else:
                if self.shell(step).wait(WAIT_S):
                    assert "add --yes" in self.printed[self._read :]
                    assert self.shell(f"{step} --yes").wait(WAIT_S) == 0
                self._read = len(self.printed)
            return None

        return wait_until(advance, WAIT_S, "all members serve")


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """A stopped cluster, its old copies, and a cluster with the same ids and a longer log."""
    cwd = tmp_path_factory.mktemp("prepared")
    with contextlib.closing(Terminal(cwd, free_base_port())) as terminal:
        for keys, saved in ((["foreign"] * 20, "foreign"), (["old"], "old"), (["new"], "new")):
            terminal.start()
            for key in keys:
                terminal.put(key)
            terminal.close()
            (shutil.move if saved == "foreign" else shutil.copytree)(terminal.data, cwd / saved)
    return terminal


@pytest.fixture
def terminal(prepared, tmp_path):
    with contextlib.closing(Terminal(tmp_path, prepared.ports[0])) as terminal:
        shutil.copytree(prepared.cwd / "new", terminal.data)
        yield terminal


DAMAGE = {
    "keep": "true",
    "remove": "rm -r {own}",
    "empty": "rm -r {own}/*",
    "move": "mv {own} {own}.moved",
    "no-log": "rm -r {own}/member/wal",
    "no-database": "rm {own}/member/snap/db",
    "old": "rm -r {own} && cp -R {saved}/old/{own} .",
    "foreign": "rm -r {own} && cp -R {saved}/foreign/{own} .",
    "clone": "rm -r {own} && cp -R {saved}/new/{next} {own}",
    "overwrite": "cp -R {saved}/old/{own} .",
}


def damage(terminal: Terminal, saved: Path, kinds: list[str]) -> None:
    names = [f"infra{i % len(kinds) + 1}.etcd" for i in range(len(kinds) + 1)]
    lines = [
        DAMAGE[kind].format(own=names[i], next=names[i + 1], saved=shlex.quote(str(saved)))
        for i, kind in enumerate(kinds)
    ]
    subprocess.run(" && ".join(lines), shell=True, cwd=terminal.data, check=True)


def drawn(seed: int) -> str:
    draw = random.Random(seed)
    kinds = draw.choices(list(DAMAGE)[1:], k=draw.randint(1, 3))
    return " ".join(
        [draw.choice(["stopped", "running"]), *draw.sample([*kinds, "keep", "keep"][:3], 3)]
    )


@pytest.mark.parametrize(
    "case",
    [
        "stopped remove keep keep",
        "stopped empty remove keep",
        "stopped remove remove remove",
        "stopped old old keep",
        "stopped foreign foreign keep",
        "stopped keep foreign keep",
        "stopped remove no-log no-database",
        "running keep empty keep",
        "running overwrite overwrite keep",
        "running remove foreign old",
        "running overwrite overwrite overwrite",
        "stopped old old old",
        *map(drawn, SEEDS),
    ],
)
def test_the_printed_steps_bring_back_every_write_that_any_member_still_has(
    prepared, terminal, case
):
    when, *kinds = case.split()
    written = {"old", "new"}
    if when == "running":
        terminal.start()
        terminal.put("last")
        written.add("last")
    damage(terminal, prepared.cwd, kinds)
    own_files = [path / f"notes-{path.stem}" for path in terminal.data.glob("*.etcd")]
    for path in own_files:
        path.touch()
    if when == "running":
        terminal.wait_for_step()
        survives = set(kinds) != {"overwrite"}
    else:
        terminal.start()
        survives = not {"keep", "clone", "no-log"}.isdisjoint(kinds)

    keys = terminal.follow_steps()

    if survives:
        assert keys == written
    elif when == "running":  # a member may still commit its last write into the old database
        assert keys - {"last"} == {"old"}
        assert "overwritten while in use" in terminal.printed
    elif {"old", "overwrite"} & set(kinds):
        assert keys == {"old"}
    elif not keys:
        assert "begins empty" in terminal.printed
    if survives or (when == "stopped" and "foreign" not in keys):
        assert ("Writes are missing" in terminal.printed) == (keys != written)
    assert all(any(terminal.data.rglob(path.name)) for path in own_files)
    if kinds.count("keep") == 2 and "overwrite" not in kinds:
        assert len(terminal.steps) == 1
        assert "Restored" not in terminal.printed  # the others have served throughout
    terminal.put("after")
    terminal.close()
    terminal.start()
    assert wait_until(terminal.keys, WAIT_S, "all serve without a step") == keys | {"after"}


def test_a_majority_on_copies_from_the_same_run_does_not_discard_the_last_write(terminal):
    """No member can tell that these copies are old, and the third may not know the commit."""
    terminal.start()
    pids = [int(pid) for pid in re.findall(r" (\d+) +(?:leader|follower)", terminal.printed)]
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    shutil.copytree(terminal.data, terminal.cwd / "old", ignore=shutil.ignore_patterns("*.sock"))
    for pid in pids:
        os.kill(pid, signal.SIGCONT)
    terminal.put("last")
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    terminal.close()
    damage(terminal, terminal.cwd, ["old", "old", "keep"])
    terminal.start()
    assert terminal.follow_steps() == {"old", "new", "last"}


@pytest.mark.parametrize("line", ["rm -r .kvstore", "rm -r .kvstore && mv copy .kvstore"])
def test_data_that_is_deleted_whole_while_in_use_outlives_the_run_and_a_plain_start(terminal, line):
    terminal.start()
    terminal.shell("cp -a .kvstore copy").wait(WAIT_S)
    terminal.put("last")
    assert terminal.shell(line).wait(WAIT_S) == 0
    assert terminal.process.wait(WAIT_S) == 1
    terminal.start()
    assert terminal.follow_steps() == {"old", "new", "last"}


def test_a_directory_that_has_served_again_no_longer_counts_as_overwritten(prepared, terminal):
    (terminal.data / "infra1.etcd" / OVERWRITTEN).touch()
    terminal.start()
    terminal.close()
    damage(terminal, prepared.cwd, ["no-log", "old", "remove"])
    terminal.start()
    assert terminal.follow_steps() == {"old", "new"}


def test_a_repair_needs_no_password_and_keeps_authentication(terminal):
    terminal.start()
    variables = {"ETCDCTL_ENDPOINTS": f"127.0.0.1:{terminal.ports[0]}"}
    for line in ("user add root:secret", "auth enable"):
        assert run_here([*line.split(), "--command-timeout=60s"], variables).returncode == 0
    terminal.login = {"user": "root", "password": "secret"}
    damage(terminal, terminal.cwd, ["remove", "keep", "keep"])
    terminal.wait_for_step()
    assert terminal.follow_steps() == {"old", "new"}
    assert "user name is empty" in run_here(["get", "old"], variables).stderr


def test_defragmenting_and_releasing_segments_is_no_damage(tmp_path):
    flags = "--flags=--snapshot-count=5 --snapshot-catchup-entries=1"
    with contextlib.closing(Terminal(tmp_path, free_base_port(), flags, size=1)) as terminal:
        terminal.start()
        [first] = terminal.data.rglob("*.wal")
        with terminal.client(0) as client:
            fill = lambda: client.put("large", "x" * 200_000) and not first.exists()  # noqa: E731
            wait_until(fill, WAIT_S, "the first segment is released")
            client.defragment()
        terminal.put("last")
        assert terminal.shell(shlex.join([*COMMAND[:-1], "fault", "repair"])).wait(WAIT_S) == 0
        assert not [*terminal.data.glob("backup-*"), *terminal.data.glob("*rescued*")]
        damage(terminal, tmp_path, ["remove"])
        terminal.wait_for_step()
        assert terminal.follow_steps() == {"large", "last"}


@pytest.mark.parametrize(
    ("options", "kinds"),
    [
        ("--tls --faults", "keep remove keep"),
        ("--tls --faults", "remove keep"),
        ("", "remove keep keep empty keep"),
    ],
)
def test_one_command_repairs_clusters_of_other_shapes(tmp_path, options, kinds):
    terminal = Terminal(tmp_path, free_base_port(5), *options.split(), size=len(kinds.split()))
    with contextlib.closing(terminal):
        terminal.start()
        terminal.put("kept")
        damage(terminal, tmp_path, kinds.split())
        terminal.wait_for_step()
        assert terminal.follow_steps() == {"kept"}
        assert len(terminal.steps) == 1
