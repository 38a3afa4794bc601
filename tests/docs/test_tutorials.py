"""The tutorials' commands and examples run as printed, except that they use free ports.

A comment ``# prints: TEXT`` in a page states part of a command's output.
"""

from __future__ import annotations

import html
import re
import shutil
from pathlib import Path

import pytest

from tests.docs.terminal import ROOT, Terminal, blocks

APPLICATION = """
import asyncio, contextlib
from kvstore.client import AsyncClient, ClientError

async def worker(name):
    async with AsyncClient() as etcd:
        while True:
            with contextlib.suppress(ClientError):
                await etcd.put("last", name)
            await asyncio.sleep(1)

async def books_balance(etcd):
    return await etcd.value("last") in ("w1", "w2", "w3")
"""
"""What the README's simulated test leaves to the reader."""


@pytest.fixture
def terminal(tmp_path: Path) -> Terminal:
    return Terminal(tmp_path)


@pytest.mark.long
def test_the_readme_works(terminal: Terminal) -> None:
    start, *commands, _chaos = blocks("README.md", "sh")
    with terminal.running(start.splitlines()[0], ready="Ctrl-C stops"):
        terminal.shell("".join(commands))
        terminal.python(blocks("README.md", "python")[0])


@pytest.mark.long
def test_the_readmes_test_passes(terminal: Terminal) -> None:
    _client, test = blocks("README.md", "python")
    terminal.python(APPLICATION + test.replace("seeds=200", "seeds=2"))


@pytest.mark.long
def test_the_simulated_example_passes_and_fails_with_the_bug_that_it_suggests(
    terminal: Terminal,
) -> None:
    [example] = blocks("docs/simulation.md", "python")
    terminal.python(example.replace("seeds=20", "seeds=3"))
    with pytest.raises(AssertionError, match="KVSTORE_REPLAY="):
        terminal.python(re.sub(r"lock(\.put.*# try etcd.put)", r"etcd\1", example))


@pytest.mark.long
def test_the_readmes_chaos_command_writes_a_report(terminal: Terminal) -> None:
    """The run is cut short by naming the fault."""
    command = blocks("README.md", "sh")[-1].strip().replace(" -- ", " --steps cut-watch@1 -- ")
    terminal.shell(f"TMPDIR=. {command} || [ $? = 1 ]")
    [report] = terminal.directory.glob("chaos-*/report.html")
    [shown] = re.findall(r"> error watch-abandoned: (.*)", (ROOT / "README.md").read_text())
    assert re.search(
        re.sub(r"\d+(\\\.\d+)?", r"[\\d.]+", re.escape(shown)), html.unescape(report.read_text())
    )


@pytest.mark.long
def test_the_commands_for_chaos_work(terminal: Terminal) -> None:
    """The faults are named, so that the outcome does not depend on the seed."""
    script = "".join(blocks("docs/chaos.md", "sh")).replace("_bug.sh", "_bug.sh || [ $? = 1 ]")
    terminal.shell(script.replace("kvstore chaos", "TMPDIR=. kvstore chaos --faults=lose-answer"))


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_the_commands_for_a_local_cluster_work(terminal: Terminal) -> None:
    *plain, with_faults = blocks("docs/local-cluster.md", "sh")
    with terminal.running("make cluster", ready="Ctrl-C stops"):
        terminal.shell("".join(plain))
    with terminal.running('make cluster ARGS="$ARGS --faults"', ready="Ctrl-C stops"):
        terminal.shell(with_faults)


@pytest.mark.long
def test_the_commands_for_export_and_space_work(terminal: Terminal) -> None:
    with terminal.running('make cluster ARGS="$ARGS --size=1 --no-ui"', ready="Ctrl-C stops"):
        terminal.shell("".join(blocks("docs/commands.md", "sh")))


@pytest.mark.long
def test_the_commands_for_the_dashboard_work(terminal: Terminal) -> None:
    ui, status = blocks("docs/dashboard.md", "sh")
    with terminal.running("make cluster", ready="Dashboard: http"):
        terminal.shell(status)
        with terminal.running(ui, ready="It can change keys"):
            pass


@pytest.mark.long
def test_the_python_examples_work(terminal: Terminal) -> None:
    with terminal.running("make cluster", ready="Ctrl-C stops"):
        for example in blocks("docs/python.md", "python"):
            terminal.python(example)


@pytest.mark.long
def test_the_command_for_one_member_starts_it(terminal: Terminal) -> None:
    with terminal.running(blocks("docs/operating.md", "sh")[0], ready="ready to serve client"):
        terminal.shell("etcdctl member list  # prints: started, m1")


@pytest.mark.long
def test_the_examples_of_the_fixture_reference_work(terminal: Terminal) -> None:
    for example in blocks("docs/reference/fixtures.md", "python"):
        terminal.python(example)


@pytest.mark.parametrize("script", ["false\ntrue", "echo a  # prints: a\necho b  # prints: a"])
def test_a_failed_command_or_wrong_output_is_noticed(terminal: Terminal, script: str) -> None:
    with pytest.raises(AssertionError):
        terminal.shell(script)
