"""Renders jepsen/results/README.md from the recorded results beside it."""

import json
from pathlib import Path

from jepsen.document import DOCUMENT, with_table
from jepsen.hunts import cli as hunts
from jepsen.mutants import cli as mutants
from jepsen.mutants import registry
from jepsen.mutants.find import Outcome
from jepsen.simulator import ledger
from tests.bench.chaos import ledger as chaos
from tests.scenarios import report as scenarios

ROOT = Path(__file__).parents[2]


def render() -> str:
    """Return the page. The table of `make test-large` has no data file, so it stays as it is."""
    recorded = json.loads((ROOT / mutants.RESULTS).read_text())
    outcomes = {fields["mutant"]: Outcome(**fields) for fields in recorded}
    tables = {
        "simulated": ledger.table(ledger.read(ROOT / DOCUMENT.with_name("simulated.tsv"))),
        "chaos": chaos.table(chaos.read(ROOT / chaos.PATH)),
        "hunts": hunts.table(hunts.read(ROOT / hunts.RESULTS)),
        "mutants": mutants.table(registry.mutants(), outcomes),
        "scenarios": scenarios.table(),
    }
    page = (ROOT / DOCUMENT).read_text()
    for name, table in tables.items():
        page = with_table(page, name, table)
    return page
