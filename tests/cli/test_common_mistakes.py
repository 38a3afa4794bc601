"""The mistakes of new users get a message that names the cause and the next step."""

import os
import re
import subprocess
import sys

import pytest

from kvstore.cli.commands import COMMANDS
from kvstore.client import Client, Unreachable
from kvstore.testing import Cluster
from tests.cli.here import run_here


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ("member remove m3", "kvstore member list shows it"),
        ("member promote m3", "kvstore member list shows it"),
        ("move-leader m2", "kvstore member list shows it"),
        ("snapshot save nodir/b.db", "the folder nodir does not exist"),
        ("snapshot restore b.db --mark-compacted=false", "--bump-revision=0"),
        ("snapshot restore b.db --data-dir=", "it is empty: name a directory"),
        ("local --data-dir=", "it is empty: name a directory"),
        ("server --quota-backend-bytes 8GB", "bytes without a unit, such as 8000000000"),
        ("server --election-timeout 1s", "milliseconds without a unit"),
        ("server --backend-batch-interval 5", "a duration with a unit"),
        ("server --log-level loud", "debug or info"),
        ("server --config-file sizes.yml", "bytes without a unit, such as 2147483648"),
        ("local --auto-defrag", "use --flags=--auto-defrag"),
        ("local --flags --auto-defrg", "did you mean --auto-defrag"),
        ("local --ui-port 70000", "--ui-port must be"),
        ("local --user root:a", "only with --repair"),
        ("fault slow leader 200", "write 200ms"),
        ("get a --max-recv-bytes 1MiB", "bytes without a unit, such as 1048576"),
    ],
)
def test_a_bad_argument_gets_advice(tmp_path, monkeypatch, line, advice):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sizes.yml").write_text("quota-backend-bytes: 2Gi\n")
    done = run_here(line.split(), {"ETCDCTL_ENDPOINTS": f"unix://{tmp_path}/none"})
    assert done.returncode
    assert advice in done.stderr


def test_every_flag_has_help():
    modules = [command.load() for command in COMMANDS.values() if command.module]
    parsers = [module.parser() for module in modules if hasattr(module, "parser")]
    parsers += [each for parser in parsers for each in parser.commands().values()]
    flags = [action for parser in parsers for action in parser._actions if action.option_strings]
    assert [flag.option_strings for flag in flags if not (flag.help or "").strip()] == []


@pytest.mark.medium
def test_a_peer_port_is_said_not_to_be_a_client_port(tmp_path):
    with Cluster(1, tmp_path, links=False) as cluster:
        cluster.start()
        url = cluster.members[0].peer_url
        for words in (["get", "a"], ["status"], ["snapshot", "save", str(tmp_path / "b.db")]):
            done = run_here(words, {"ETCDCTL_ENDPOINTS": url})
            assert "not a client port" in " ".join((done.stdout + done.stderr).split())
        with Client(url) as client, pytest.raises(Unreachable, match="not a client port"):
            client.get("a")  # --join logs this error


@pytest.mark.medium
def test_the_fixture_takes_names_and_roles_where_it_takes_numbers(tmp_path):
    with Cluster(2, tmp_path, links=False) as cluster:
        cluster.start()
        cluster.wait_ready("m0", "m1")
        assert cluster.client("leader").status().header.member_id == cluster.status("m0").leader
        assert cluster.channel("m1") is cluster.channel(1)


@pytest.mark.medium
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, paths are always UTF-8")
def test_a_path_that_the_locale_cannot_spell_is_refused_with_the_remedy(tmp_path):
    (config := tmp_path / "config.yml").write_text(f"data-dir: {tmp_path}/café", "utf-8")
    done = subprocess.run(
        [sys.executable, "-m", "kvstore", "server", f"--config-file={config}"],
        env=os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0"},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 1
    assert re.search("data-dir.* the locale lacks: set PYTHONUTF8=1", done.stderr)


@pytest.mark.medium
def test_a_module_that_hides_our_raft_is_named_or_bypassed(tmp_path):
    def python(*words):
        return subprocess.run(
            [sys.executable, *words], cwd=tmp_path, capture_output=True, text=True
        )

    (tmp_path / "raft.py").touch()
    failed = python("-c", "from kvstore.testing import simulate")
    assert f"{tmp_path}/raft.py hides kvstore's package raft" in failed.stderr
    assert python("-m", "kvstore", "local", "--help").returncode == 0
