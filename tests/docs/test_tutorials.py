"""The pages for developers run as printed, and print what they show."""

import html
import json
import shutil
from pathlib import Path

import pytest

from kvstore.cluster.processes.launch import wait_until
from tests.docs.pages import Block, blocks, command, commands, shows
from tests.docs.shells import SHELLS
from tests.docs.terminal import HANG_S, READY

pytestmark = pytest.mark.long
needs_curl = pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
in_each_shell = pytest.mark.parametrize("shell", SHELLS)

CLUSTER = command("docs/local-cluster.md", "make cluster ARGS").edited(" ARGS=--faults", "")
DRAWN = r"^ +[\d.]+ s  .*\n|(?<=touched it: ).*|(?<=repeat: kvstore chaos ).*|\d+ faults? of.*"
"""Matches the output about faults, which differ in each run of chaos."""


@in_each_shell
def test_the_readme_starts_a_cluster_that_survives_its_leader(terminal):
    """tests/package/test_install_lines.py starts it in a fresh clone."""
    start, use, python, *_ = blocks("README.md")
    # During the election, etcdctl may log a retry.
    terminal.follow([start, use._replace(text=use.text.replace("\ngreeting", "\n…greeting"))])
    terminal.follow([python])


def test_the_readmes_test_fails_as_shown(terminal):
    terminal.use_default_timeouts()
    terminal.follow(blocks("README.md", "Test your program"))


def test_chaos_finds_the_bug_in_etcd3gw_as_shown(terminal):
    """The run is cut short by naming the fault."""
    shown = command("docs/chaos.md", "etcd3gw_watch.py")
    terminal.run(shown.edited(" -- ", " --steps cut-watch@1 -- "))
    [report] = terminal.directory.glob("chaos-*/report.html")
    finding = shown.shown.partition("error watch-abandoned: ")[2].partition("\n  calls:")[0]
    assert finding and shows(f"…{finding}…", html.unescape(report.read_text()))


@pytest.mark.parametrize("words", ["deposit_bug.sh", "deposit_fixed.sh", "etcdctl lock", "--load"])
def test_the_commands_for_chaos_end_as_shown(terminal, words):
    """With a single kind of fault, the verdict does not depend on the seed."""
    shown = command("docs/chaos.md", words).omitting(DRAWN).omitting(r"paid in.*")
    if "--faults" not in shown.text:
        fault = "compact-watch" if words == "--load" else "lose-answer"
        shown = shown.edited(" -- ", f" --faults {fault} -- ")
    terminal.run(shown)


def test_the_service_runs_as_shown(terminal):
    shown = command("docs/chaos.md", "agent.conf").omitting(DRAWN)
    terminal.run(shown.edited(" -- ", " --steps expire-lease@1 -- "))


def test_a_run_with_a_lost_watch_is_unknown_as_shown(terminal):
    terminal.run(command("docs/chaos.md", "etcdctl watch result"))


def test_the_simulated_example_fails_and_is_fixed(terminal):
    terminal.use_default_timeouts()
    terminal.follow(blocks("docs/simulation.md"))


@needs_curl
@in_each_shell
def test_the_commands_for_a_local_cluster_work(terminal):
    page = "docs/local-cluster.md"
    for heading in ("Start it", "Read and write", "Inject faults", "Repair it"):
        terminal.follow(blocks(page, heading))
    terminal.close()
    terminal.follow(blocks(page, "Break links and calls"))


def test_raft_behaves_as_its_guide_shows(terminal):
    """Terms and indexes depend on who wins the first election, and a database lags a little."""
    for each in commands(*blocks("docs/raft.md")):
        terminal.run(each.omitting(r"(?<![\w/])\d+\b(?! bytes)|yes(?= +put fruit=blue| +no-op)"))


@in_each_shell
def test_the_commands_for_scripts_work(terminal):
    page = "docs/local-cluster.md"
    one_command, makefile, *_ = blocks(page, "Run one command on it")
    terminal.callback(terminal.shell, "kvstore local --stop")
    terminal.follow([one_command, *blocks(page, "Run it in the background")])
    project = terminal.directory / "project"
    (project / "tests/integration").mkdir(parents=True)
    (project / "Makefile").write_text(makefile.text)
    (project / "tests/integration/test_put.py").write_text(
        "from kvstore.client import Client\ndef test_put():\n    Client().put('a', 'b')\n"
    )
    assert "1 passed" in terminal.shell("make -C project integration")


@pytest.mark.skipif(not shutil.which("actionlint"), reason="actionlint is not installed")
def test_the_job_for_github_actions_is_valid(terminal):
    *_, job = blocks("docs/local-cluster.md", "Run one command on it")
    (terminal.directory / "job.yml").write_text(job.text)
    assert terminal.shell("actionlint job.yml") == ""


@pytest.mark.parametrize("page", ["commands", "dashboard", "python"])
def test_the_examples_work_on_a_local_cluster(terminal, page):
    terminal.run(CLUSTER)
    terminal.follow(blocks(f"docs/{page}.md"))


def test_the_answer_on_disk_space_holds(terminal):
    with terminal.running(CLUSTER):
        du = command("docs/faq.md", "du -sm")
        # File systems differ in what directories and small files take.
        assert abs(int(terminal.shell(du.text).split()[0]) - int(du.shown.split()[0])) <= 4


def test_a_project_is_imported_reset_and_restored_as_shown(terminal):
    page = "docs/local-cluster.md"
    terminal.callback(terminal.shell, "kvstore local --stop")
    for heading in ("Keep it in your repository", "Reset it", "Restore a snapshot"):
        terminal.follow(blocks(page, heading))
    terminal.follow(blocks("docs/testing.md", "Start with keys"))
    assert "1 passed" in terminal.shell("pytest -q test_config.py")


@in_each_shell
def test_the_answers_for_scripts_hold(terminal):
    page = "docs/faq.md"
    terminal.callback(terminal.shell, "kvstore local --stop")
    terminal.follow(blocks(page, "How do later steps of a CI job get the variables?"))
    listing = command(page, "ps -x")
    terminal.run(listing)
    described = json.loads(terminal.shell("kvstore local --json"))
    listed = [line.split()[0] for line in terminal.shell(listing.text).splitlines()]
    assert str(described["pid"]) in listed
    data = Path(described["data_dir"], "infra1.etcd")
    assert data.exists()
    terminal.shell(f"kill {described['pid']}")
    wait_until(lambda: not data.exists(), HANG_S, "a clean stop deletes the ephemeral data")


def test_the_link_for_envtest_serves_with_envtests_flags(terminal):
    """envtest itself needs Go modules, which the tests do not install."""
    link, _ = blocks("docs/kubernetes.md", "Use it with envtest")
    terminal.follow([link])
    server = (
        '"$TEST_ASSET_ETCD" --data-dir=data --listen-peer-urls=http://localhost:0'
        " --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379"
        " --unsafe-no-fsync=true"
    )
    with terminal.running(server, READY):
        assert terminal.shell("kvstore put a b") == "OK\n"


@pytest.mark.parametrize("page", ["configuration", "testing"])
def test_the_examples_that_need_no_cluster_work(terminal, page):
    terminal.follow(blocks(f"docs/{page}.md"))


def test_the_examples_of_the_fixture_reference_work(terminal):
    terminal.follow(blocks("docs/reference/fixtures.md"))
    assert "2 passed" in terminal.shell("pytest -q test_*.py")


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_the_commands_for_tls_and_users_work(terminal):
    """openssl gets on its command line the password that it would ask for."""
    for block in blocks("docs/security.md"):
        text = block.text.replace("-export", "-export -passout pass:a")
        terminal.follow([Block(block.language, text)])
    client = "python -c 'from kvstore.client import Client; print(Client().value(\"greeting\"))'"
    assert terminal.shell(client) == "hello\n"


def test_the_command_that_simulates_the_server_ends_as_shown(terminal):
    terminal.run(command("docs/internals/reliability.md", "make sim"))


def test_the_narrowed_command_finds_the_bug_in_etcds_elections_as_shown(terminal):
    terminal.follow(blocks("docs/test-a-cluster.md", "Narrow it down"))


@pytest.mark.long
def test_the_reference_shows_how_to_write_a_literal_placeholder(terminal):
    terminal.follow(blocks("docs/reference/commands.md", "Placeholders"))
