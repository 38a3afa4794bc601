"""A test of the server with mutual TLS and with users."""

import re

import pytest

from tests.harness.chaos import chaos
from tests.mutants.programs import write_wrapper
from tests.mutants.written.launch import program

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(
    ("seed", "tokens"), [(0, "simple tokens"), pytest.param(1, "JWT", marks=pytest.mark.long)]
)
def test_every_promise_holds_through_restarts_and_snapshots(seed, tokens, tmp_path):
    faults = "kill-all,isolate-leader,kill-in-snapshot,replace-member,snapshot-restore,compact"
    words = [f"--seed={seed}", f"--faults={faults}", "--every-fault", "--seconds=1", "--rate=3"]
    code, output = chaos(tmp_path, "--tls", "--user=root:se:cret", *words)
    assert code == 0, output
    assert f"clients log in as app, with {tokens}" in output
    assert re.search("^users +valid", output, re.MULTILINE)
    log = (tmp_path / "members/m0.log").read_text()
    assert '"--client-cert-auth"' in log
    assert '"--peer-client-cert-auth"' in log
    assert "se:cret" not in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize(
    ("mutant", "seed"),
    [("tokens-survive-a-new-password", 2), ("nested-transactions-need-no-permission", 1)],
)
def test_a_server_that_ignores_a_revocation_is_found(mutant, seed, tmp_path):
    words = ["--size=1", "--workloads=users", "--faults=defragment", "--seconds=8"]
    server = write_wrapper(tmp_path / "server", program(mutant))
    code, output = chaos(
        tmp_path / "run", f"--binary={server}", f"--seed={seed}", "--user=a:b", *words
    )
    assert code == 1, output
    assert "Invalid: revoked access works" in output
