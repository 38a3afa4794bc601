"""The guide to ``kvstore monitor`` runs as printed, and its fixes work."""

import json

import pytest

from tests.docs.pages import blocks, command, commands

PAGE = "docs/monitor.md"
CLUSTER = command("docs/local-cluster.md", "make cluster ARGS").edited(" ARGS=--faults", "")
VARYING = r"^\d\d:[\d:.]+|(?<=orders/)\d+|^\d+  .*"
"""Matches times, ids, and the rows of the tables, whose figures and order depend on the machine."""

pytestmark = pytest.mark.long


def totals(terminal):
    lines = terminal.shell("kvstore monitor --for 3s --summary -w json").splitlines()
    found = json.loads(lines[-1])
    return {(row["method"], row["keys"]): row["calls"] for row in found["rows"]}, found["watches"]


def before_and_after(terminal, heading):
    """Follow a section of the guide. Return the totals before and after its fix."""
    found = blocks(PAGE, heading)
    start, *monitors = commands(*found)
    edits = [found[0]], [each for each in found if each.language == "diff"]
    terminal.run(CLUSTER)
    results = []
    for edit, shown in zip(edits, monitors, strict=True):
        terminal.follow(edit)
        with terminal.running(start):
            terminal.run(shown.omitting(VARYING))
            results.append(totals(terminal))
    return results


def test_the_loop_of_reads_is_found_and_fixed(terminal):
    (before, _), (after, _) = before_and_after(terminal, "Find a loop of reads")
    # The monitor may begin and end in the middle of an order.
    assert before["Range", "prices/*"] == pytest.approx(40 * before["Put", "orders/*"], abs=40)
    assert after["Range", "prefix prices/"] == pytest.approx(after["Put", "orders/*"], abs=1)
    assert ("Range", "prices/*") not in after


def test_the_polling_client_is_found_and_fixed(terminal):
    (before, no_watches), (after, [watch]) = before_and_after(terminal, "Find a polling client")
    assert before["Range", "config/stop"] > 1
    assert ("Range", "config/stop") not in after
    assert (no_watches, watch["keys"]) == ([], "prefix config/ (1)")
