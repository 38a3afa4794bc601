"""`make docs`: writes every generated page."""

from collections.abc import Callable, Mapping

from tests.conformance import report as conformance
from tests.docs import api, checks, commands, faults, flags, limits, metrics
from tests.docs.pages import GENERATED_BELOW, ROOT

PAGES: Mapping[str, Callable[[], str]] = {
    "docs/reference/client.md": api.render_client,
    "docs/reference/fixtures.md": api.render_fixtures,
    "docs/reference/simulation.md": api.render_simulation,
    "docs/reference/chaos.md": commands.render_chaos,
    "docs/reference/checks.md": checks.render,
    "docs/reference/commands.md": commands.render,
    "docs/internals/conformance.md": conformance.render,
    "docs/reference/faults.md": faults.render,
    "docs/reference/flags.md": flags.render,
    "docs/reference/limits.md": limits.render,
    "docs/reference/metrics.md": metrics.render,
}


def fresh(page: str) -> str:
    """Return what a page should contain. If it has a written part, that part stays as it is."""
    written, divider, _ = (ROOT / page).read_text().partition(GENERATED_BELOW)
    generated = PAGES[page]()
    return written + divider + generated if divider else generated


if __name__ == "__main__":
    for page in PAGES:
        (ROOT / page).write_text(fresh(page))
