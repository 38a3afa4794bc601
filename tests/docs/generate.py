"""`make docs`: writes every generated page."""

from collections.abc import Callable, Mapping
from pathlib import Path

from tests.conformance import report as conformance
from tests.docs import api, checks, commands, faults, flags, limits, metrics

ROOT = Path(__file__).parents[2]
PAGES: Mapping[str, Callable[[], str]] = {
    "docs/reference/client-api.md": api.render_client,
    "docs/reference/fixtures-api.md": api.render_fixtures,
    "docs/reference/simulation-api.md": api.render_simulation,
    "docs/reference/chaos-options.md": commands.render_chaos,
    "docs/reference/checks.md": checks.render,
    "docs/reference/commands.md": commands.render,
    "docs/reference/conformance.md": conformance.render,
    "docs/reference/faults.md": faults.render,
    "docs/reference/flags.md": flags.render,
    "docs/reference/limits.md": limits.render,
    "docs/reference/metrics.md": metrics.render,
}

if __name__ == "__main__":
    for page, render in PAGES.items():
        (ROOT / page).write_text(render())
