"""``kvstore snapshot save`` and ``restore`` show progress to people, and nothing new to scripts."""

import os
import pty
import re
import select
import signal
import socket
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.cli import meter
from kvstore.cluster.cluster import Cluster
from tests.cli.terminal import HANGS_S, KVSTORE, clean_environment, on_terminal

EVERY_UPDATE = {"TQDM_MININTERVAL": "0"}
PATIENT = ("--dial-timeout=60s", "--command-timeout=60s")
CTRL_C = 130


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(1, tmp_path_factory.mktemp("progress"), links=False) as started:
        started.start()
        client = started.client()
        for number in range(30):
            client.put(f"key{number}", bytes(100_000))
        yield started


@pytest.fixture(scope="module")
def backup(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("backup") / "backup.db"
    said = piped("snapshot", "save", str(path), f"--endpoints={cluster.endpoints[0]}", *PATIENT)
    assert said == f"Snapshot saved at {path}\nServer version 3.6.0\n"
    return path


def piped(*words: str) -> str:
    done = subprocess.run(
        [*KVSTORE, *words], capture_output=True, text=True, timeout=HANGS_S, env=clean_environment()
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def screen(output: str) -> str:
    """Return what is left to see after each carriage return has been obeyed."""
    rows = []
    for written in output.split("\r\n"):
        row = ""
        for part in written.split("\r"):
            row = part + row[len(part) :]
        rows.append(row.rstrip())
    return "\n".join(rows)


def assert_rises_to_the_end(step: str, output: str) -> None:
    percents = [int(percent) for percent in re.findall(rf"\r{step}: +(\d+)%", output)]
    assert percents == sorted(percents)
    assert percents[0] < percents[-1] == 100


@pytest.mark.long
def test_saving_shows_progress_and_erases_it(cluster: Cluster, tmp_path: Path) -> None:
    path = tmp_path / "backup.db"
    flags = (f"--endpoints={cluster.endpoints[0]}", *PATIENT)
    words = (*flags, "snapshot", "save", str(path))
    code, shown, out = on_terminal("stderr", *words, environment=EVERY_UPDATE)
    assert (code, out) == (0, f"Snapshot saved at {path}\nServer version 3.6.0\n")
    assert_rises_to_the_end("Saving", shown)
    assert f"/{path.stat().st_size / 1e6:.2f}M " in shown
    assert screen(shown) == ""


@pytest.mark.long
def test_restoring_shows_each_step_only_on_a_terminal(backup: Path, tmp_path: Path) -> None:
    def words(name: str) -> tuple[str, ...]:
        target = f"--data-dir={tmp_path / name}"
        return "snapshot", "restore", str(backup), target, "--bump-revision=0"

    def result(name: str) -> str:
        return f"Restored {backup} to {tmp_path / name} as member default, revision 31"

    code, shown, out = on_terminal("stderr", *words("a"), environment=EVERY_UPDATE)
    assert (code, out, screen(shown)) == (0, f"{result('a')}\n", "")
    assert_rises_to_the_end("Checking", shown)
    assert_rises_to_the_end("Loading", shown)
    assert piped(*words("b")) == f"{result('b')}\n"
    assert on_terminal("stdout", *words("c")) == (0, f"{result('c')}\r\n", "")

    database = str(tmp_path / "a/member/snap/db")
    own = ("snapshot", "restore", database, "--skip-hash-check", f"--data-dir={tmp_path / 'd'}")
    code, shown, _ = on_terminal("stderr", *own, columns=25)
    assert code == 0
    assert "\rConverting" in shown
    assert max(map(len, shown.split("\r"))) == 24


@pytest.mark.long
def test_an_error_replaces_the_progress(backup: Path, tmp_path: Path) -> None:
    damaged = tmp_path / "damaged.db"
    damaged.write_bytes(backup.read_bytes()[:-32] + bytes(32))
    words = ("snapshot", "restore", str(damaged), f"--data-dir={tmp_path / 'new'}")
    code, shown, _ = on_terminal("stderr", *words)
    assert (code, shown.startswith("\rChecking")) == (1, True)
    assert re.fullmatch(r"Error: [^\n]* the file is damaged\n", screen(shown))


@pytest.mark.long
def test_ctrl_c_leaves_a_clean_line_and_no_file(tmp_path: Path) -> None:
    def interrupt(process: subprocess.Popen[bytes], shown: bytes) -> None:
        if re.search(rb"Waiting for the snapshot[^\r]*$", shown):
            assert select.select([silent], [], [], HANGS_S)[0], "it has not connected"
            process.send_signal(signal.SIGINT)

    with socket.create_server(("127.0.0.1", 0)) as silent:
        flags = (f"--endpoints=127.0.0.1:{silent.getsockname()[1]}", *PATIENT)
        words = ("snapshot", "save", str(tmp_path / "backup.db"), *flags)
        code, shown, out = on_terminal("stderr", *words, on_output=interrupt)
    assert (code, screen(shown), out, list(tmp_path.iterdir())) == (CTRL_C, "", "", [])


def test_each_step_has_its_own_bar_and_the_last_is_erased() -> None:
    reader, device = pty.openpty()
    termios.tcsetwinsize(device, (24, 80))
    with open(device, "w") as terminal:
        with meter.progress_on(terminal, "keys") as progress:
            progress("Reading", 1, 0)
            progress("Writing", 1, 4)
        print("end", end="", file=terminal, flush=True)
        shown = b""
        while not shown.endswith(b"end"):
            shown += os.read(reader, 4096)
    os.close(reader)
    assert re.search(r"\rReading: 0 keys .*\rWriting: +0%.* 0/4 ", shown.decode())
    assert screen(shown.decode()) == "end"


@pytest.mark.medium
def test_a_closed_terminal_does_not_end_a_backup() -> None:
    reader, device = pty.openpty()
    termios.tcsetwinsize(device, (24, 80))
    script = """if True:
        import sys
        from kvstore.cli.meter import progress_on
        with progress_on(sys.stderr) as progress:
            progress("Saving", 0, 100)
            input()
            progress("Saving", 100, 100)
            progress("Checking", 0, 100)
        print("saved")
    """
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", script], stderr=device, **pipes) as process:
        os.close(device)
        os.read(reader, 4096)
        os.close(reader)
        assert process.communicate(b"\n", HANGS_S)[0] == b"saved\n"
    assert process.returncode == 0
