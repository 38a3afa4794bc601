"""Both kinds of report in Chromium: legible at any width, in either colour scheme, and inert."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvstore.testing.report import program
from tests.clients.browser import CHROMIUM, Browser
from tests.jepsen.reports import HOSTILE, MARKUP, program_run, server_page

pytestmark = pytest.mark.long

PAGES: dict[str, Callable[[bool, str], str]] = {
    "server": lambda valid, foreign: server_page(valid=valid, foreign=foreign),
    "program": lambda valid, foreign: program.render(
        program_run(valid=valid, copies=10, calls=300, lines=100, foreign=foreign)
    ),
}
UNFOLD = "document.querySelectorAll('details').forEach(fold => fold.open = true)"
LAYOUT = """(() => {
  const boxes = [], problems = [], range = document.createRange();
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (walker.nextNode()) {
    const node = walker.currentNode, words = node.data.trim().slice(0, 40);
    const bar = node.parentElement.closest('.bar')?.getBoundingClientRect();
    range.selectNodeContents(node);
    for (const box of words ? range.getClientRects() : []) {
      if (bar && box.top >= bar.bottom) continue;  // hidden, as it does not fit
      if (bar && box.right > bar.right + 1) problems.push(`cut off: ${words}`);
      if (box.left < 0 || box.right > innerWidth) problems.push(`outside: ${words}`);
      if (box.height < 11) problems.push(`tiny: ${words}`);
      boxes.push([box, words]);
    }
  }
  boxes.sort(([a], [b]) => a.top - b.top);
  boxes.forEach(([a, words], n) => {
    for (let m = n + 1; m < boxes.length && boxes[m][0].top < a.bottom - 1; m++) {
      const [b, other] = boxes[m];
      if (Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1)
        problems.push(`overlap: ${words} / ${other}`);
    }
  });
  return problems.slice(0, 10);
})()"""


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    if CHROMIUM is None:
        pytest.skip("there is no chromium")
    with Browser(CHROMIUM, tmp_path_factory.mktemp("profile")) as browser:
        yield browser


def show(browser: Browser, folder: Path, page: str) -> None:
    (folder / "report.html").write_text(page, encoding="utf-8")
    browser.open((folder / "report.html").as_uri())
    browser.run(UNFOLD)


@pytest.mark.parametrize("foreign", ["some text", HOSTILE], ids=["plain", "hostile"])
@pytest.mark.parametrize("valid", [True, False], ids=["valid", "invalid"])
@pytest.mark.parametrize("kind", PAGES)
def test_no_label_overlaps_and_nothing_overflows(
    browser: Browser, tmp_path: Path, kind: str, valid: bool, foreign: str
) -> None:
    show(browser, tmp_path, PAGES[kind](valid, foreign))
    for width in (375, 660, 1200):
        browser.emulate(width)
        assert browser.run("document.documentElement.scrollWidth") <= width
        assert browser.run(LAYOUT) == [], width


def test_the_layout_check_notices_an_overlap(browser: Browser, tmp_path: Path) -> None:
    show(browser, tmp_path, "<p style='position:fixed'>one</p><p style='position:fixed'>two</p>")
    assert browser.run(LAYOUT) == ["overlap: one / two"]


@pytest.mark.parametrize("kind", PAGES)
def test_injected_markup_is_text_and_nothing_loads(
    browser: Browser, tmp_path: Path, kind: str
) -> None:
    show(browser, tmp_path, PAGES[kind](False, HOSTILE))
    assert browser.run("document.querySelectorAll('#injected, img, script, [onerror]').length") == 0
    assert MARKUP in browser.run("document.querySelector('pre.command').innerText")
    assert browser.run("performance.getEntriesByType('resource').length") == 0


@pytest.mark.parametrize("kind", PAGES)
def test_the_page_follows_the_colour_scheme(browser: Browser, tmp_path: Path, kind: str) -> None:
    show(browser, tmp_path, PAGES[kind](True, "text"))
    for dark in (False, True):
        browser.emulate(1200, dark=dark)
        paper, ink = (
            int(browser.run(f"getComputedStyle(document.body).{name}.match(/\\d+/)[0]"))
            for name in ("backgroundColor", "color")
        )
        assert (ink - paper if dark else paper - ink) > 180


def test_column_heads_are_over_their_numbers(browser: Browser, tmp_path: Path) -> None:
    show(browser, tmp_path, server_page(valid=True))
    offsets = """[...document.querySelectorAll('td.n:not(:first-child)')].map(cell => {
      const right = element => {
        const range = document.createRange();
        range.selectNodeContents(element);
        return range.getBoundingClientRect().right;
      };
      return Math.abs(right(cell) - right(cell.closest('table').rows[0].cells[cell.cellIndex]));
    })"""
    for width in (375, 1200):
        browser.emulate(width)
        assert max(browser.run(offsets)) < 2, width
