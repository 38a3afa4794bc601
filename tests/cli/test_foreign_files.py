"""Commands neither delete nor overwrite files that they did not make."""

import os
from pathlib import Path

import pytest

from kvstore.cli.local.options_file import OPTIONS_FILE
from kvstore.cli.main import main
from kvstore.cluster.processes.launch import PROGRAM
from tests.harness.chaos import chaos_here
from tests.harness.cluster import Cluster


@pytest.mark.medium
def test_saving_replaces_only_the_file_that_was_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "backup.part").write_text("mine")
    os.mkfifo(tmp_path / "pipe")
    with Cluster(1, tmp_path, PROGRAM) as cluster:
        cluster.start()
        member = cluster.members[0]
        save = ["snapshot", "save", f"--endpoints={member.endpoint}"]
        for _ in range(2):
            assert main([*save, f"{tmp_path}/backup"]) == 0
        assert main([*save, f"{tmp_path}/pipe"]) == 1
        assert "not a regular file" in capsys.readouterr().err
        assert main([*save, f"{member.data_dir}/member/snap/db"]) == 1
        assert "is a member's database" in capsys.readouterr().err
    assert [path.read_text() for path in tmp_path.glob("*.part")] == ["mine"]


def test_forced_certificates_keep_those_of_others(tmp_path: Path) -> None:
    names = ["ca.key.part", "peer.key", "server.crt", "server.key"]
    for name in names:
        (tmp_path / name).write_text("mine")
    for _ in range(2):
        assert main(["certs", f"--dir={tmp_path}", "--force"]) == 0
    kept = [*tmp_path.glob("*.part"), *tmp_path.glob("*.old-*/*")]
    assert sorted((path.name, path.read_text()) for path in kept) == [(n, "mine") for n in names]


def test_local_refuses_a_description_that_it_did_not_write(tmp_path: Path, capsys) -> None:
    (tmp_path / OPTIONS_FILE).write_text("[1]")
    assert main(["local", f"--data-dir={tmp_path}"]) == 1
    assert "was not written by kvstore local" in capsys.readouterr().err
    assert (tmp_path / OPTIONS_FILE).read_text() == "[1]"


@pytest.mark.parametrize(
    "name", ["report.html", pytest.param("history.jsonl", marks=pytest.mark.long)]
)
def test_chaos_does_not_overwrite_results(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text("mine")
    code, output = chaos_here(tmp_path)
    assert (code, name in output) == (2, True)
    assert (tmp_path / name).read_text() == "mine"
