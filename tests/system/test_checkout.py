"""Git for Windows converts line ends by default, which breaks scripts and exact test data."""

import subprocess

import pytest

from tests.system.without_linux import ROOT


@pytest.mark.medium
def test_a_checkout_with_autocrlf_has_the_same_bytes(tmp_path):
    for value in ("true", "false"):
        git = ["git", "-c", f"core.autocrlf={value}", "checkout-index", "--all"]
        subprocess.run([*git, f"--prefix={tmp_path}/{value}/"], cwd=ROOT, check=True)
    subprocess.run(["diff", "-rq", "true", "false"], cwd=tmp_path, check=True)
