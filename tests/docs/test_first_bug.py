"""The tutorial runs as printed."""

import os

import pytest

from tests.docs.pages import blocks
from tests.package.environments import copy_source

PAGE = "docs/first-bug.md"


@pytest.mark.long
def test_the_whole_page_works_given_only_a_clone(terminal, tmp_path_factory):
    """The reader's own variables come along, because pip may need them to find its index."""
    clone = tmp_path_factory.mktemp("home") / "kvstore"
    copy_source(clone)
    terminal.use_default_timeouts()
    terminal.environment = os.environ | terminal.environment | {"PWD": str(clone)}
    terminal.environment.pop("PYTHONPATH", None)
    terminal.follow(blocks(PAGE))
    assert "first-bug/.venv" in terminal.shell("python -c 'import kvstore; print(kvstore)'")


@pytest.mark.medium
def test_the_steps_after_the_install_work(terminal):
    """A change to the simulation can change the page's output, and CI should always say so."""
    terminal.use_default_timeouts()
    terminal.follow(blocks(PAGE)[len(blocks(PAGE, "Install")) :])
