"""Documents stay true to the code: links lead somewhere, and named lines of code are there."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.docs import words
from tests.docs.generate import PAGES, fresh
from tests.docs.pages import DOCUMENTS, GENERATED_BELOW, ROOT

INDEX = ROOT / "docs/README.md"
LINK = re.compile(r"\[([^\]]+)\]\(([^)\s]+)\)")
NAME = re.compile(r"^`(?:(\w+)\.)?(\w+)`$")
"""The text of a link that names a class or function of the file it leads to."""


def anchors(text: str) -> set[str]:
    """Names of the headings, as web pages of repositories spell them."""
    headings = re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    plain = (re.sub(r"[^\w\- ]", "", heading.lower()) for heading in headings)
    return {heading.replace(" ", "-") for heading in plain}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_links_lead_somewhere(document: Path) -> None:
    wrong = []
    for text, target in LINK.findall(document.read_text()):
        if target.startswith(("http:", "https:")):
            continue
        place, _, anchor = target.partition("#")
        path = (document.parent / place).resolve() if place else document
        if not path.exists() or (anchor and anchor not in anchors(path.read_text())):
            wrong.append(target)
        elif path.suffix == ".py" and not text.endswith(".py`") and (name := NAME.match(text)):
            source = path.read_text()
            if not all(re.search(rf"\b{part}\b", source) for part in name.groups() if part):
                wrong.append(f"{text} in {target}")
    assert wrong == []


@pytest.mark.parametrize("page", PAGES)
def test_generated_pages_are_up_to_date(page: str) -> None:
    assert (ROOT / page).read_text() == fresh(page), "run `make docs`"


def test_words_count_in_tables_but_not_in_code_blocks() -> None:
    assert words.count("# One\n\n```sh\nnot these\n```\n\n| two | `three` |\n|:--|:--|\n") == 3


def test_words_count_only_in_the_written_part_of_a_page() -> None:
    assert words.count(f"# One\n\ntwo\n{GENERATED_BELOW}## Not these\n") == 2


@pytest.mark.parametrize("topic", ["chaos", "client", "commands", "fixtures", "simulation"])
def test_a_written_heading_takes_no_anchor_from_a_generated_one(topic: str) -> None:
    written, generated = (ROOT / f"docs/reference/{topic}.md").read_text().split(GENERATED_BELOW)
    assert anchors(written) & anchors(generated) == set()


def test_every_page_is_in_an_index() -> None:
    listed = {
        (index.parent / target).resolve()
        for index in (INDEX, ROOT / "docs/internals/README.md")
        for _, target in LINK.findall(index.read_text())
    }
    assert {page.resolve() for page in ROOT.glob("docs/**/*.md")} - listed == {INDEX.resolve()}


def test_pages_that_the_source_names_exist() -> None:
    named = {
        page
        for pattern in ("kvstore/**/*.py", "jepsen/**/*.py", "proto/**/*.proto", "Makefile")
        for source in ROOT.glob(pattern)
        for page in re.findall(r"\bdocs/[\w/-]+\.md", source.read_text())
    }
    assert [page for page in named if not (ROOT / page).exists()] == []


def test_make_help_lists_every_target_and_documents_name_no_other() -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    shown = subprocess.check_output(["make", "help"], cwd=ROOT, text=True)
    assert {"help", *re.findall(r"  make ([a-z-]+)", shown)} == targets
    for document in DOCUMENTS:
        assert set(re.findall(r"`make ([a-z-]+)", document.read_text())) <= targets, document
