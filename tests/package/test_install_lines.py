"""The manual's lines that install kvstore work in a fresh clone, as pasted into zsh."""

import os
import re
import sys
from pathlib import Path

import pytest
import yaml

from tests.docs import shells
from tests.docs.pages import blocks, command
from tests.package.environments import LIMIT_S, copy_source

pytestmark = [pytest.mark.long, shells.needs_zsh]


def paste(script: str, folder: Path, *, programs: Path) -> str:
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"}
    environment["PATH"] = f"{programs}:{os.defpath}"
    done = shells.run("zsh", f"set -e\n{script}", environment, cwd=folder, timeout_s=LIMIT_S)
    assert done.returncode == 0, done.stdout
    return done.stdout


def test_the_readmes_two_commands_install_what_they_need(tmp_path):
    clone = copy_source(tmp_path / "kvstore")
    first_screen, _, _ = (clone / "README.md").read_text().partition("\n## ")
    cluster, test = re.findall(r"`(make [^`]+)`", first_screen)
    activate = command("README.md", "activate").text
    python = Path(sys.base_prefix, "bin")

    start = f"{cluster} ARGS='--ephemeral --base-port 0 -- .venv/bin/kvstore put a b'"
    printed = paste(f"{start}\n{activate}\nkvstore version", clone, programs=python)
    assert "OK" in printed.splitlines()
    assert "kvstore Version" in printed

    printed = paste(f"{test} ARGS='-n 0 tests/raft/test_raft_readme.py'", clone, programs=python)
    assert "1 passed" in printed


def test_the_job_for_github_actions_names_the_wheel_that_the_page_builds(tmp_path):
    *_, build, job = blocks("docs/local-cluster.md", "Run one command on it")
    copy_source(tmp_path / "kvstore")
    *_, install, _ = yaml.safe_load(job.text)["jobs"]["integration"]["steps"]
    # HOME stays, because pip may have its settings there.
    script = build.text.replace("~/", "./") + install["run"].replace("uv tool install", "ls")
    printed = paste(script, tmp_path, programs=Path(sys.executable).parent)
    assert printed.splitlines()[-1].startswith("ci/kvstore-")
