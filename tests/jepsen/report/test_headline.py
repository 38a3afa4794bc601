"""The first sentence says what was tried or what went wrong, in the terminal too."""

from dataclasses import replace

import pytest

from jepsen.checkers import linearizable, monotonic, revisions
from jepsen.history import Outcome
from jepsen.report import glossary, headline
from jepsen.report.terminal import summary
from jepsen.verdict import Finding, Findings, Verdict
from kvstore.cluster.recording.records import Fault, Validity
from kvstore.nemesis.catalogue import SERVER_MIX
from tests.jepsen.reports import MS, register, stale_read

STALE = "Invalid: a read on m2 returned the old value 712, 9 ms after 744 was acknowledged."
VALID = [Verdict("set", Validity.VALID, 5)]


@pytest.mark.parametrize(
    ("hits", "words"),
    [
        ([], "without any fault"),
        (["kill"], f"under 1 fault of 1 kind, out of {len(SERVER_MIX)}"),
        (["kill", "pause", "kill"], f"under 3 faults of 2 kinds, out of {len(SERVER_MIX)}"),
        (list(SERVER_MIX), f"under {len(SERVER_MIX)} faults of all {len(SERVER_MIX)} kinds"),
    ],
)
def test_a_valid_run_counts_only_the_faults_that_hit(hits: list[str], words: str) -> None:
    faults = [Fault("slow-disk", [], 0, 1), *(Fault(name, [], 0, 1, effect=1) for name in hits)]
    printed = summary(VALID, [*stale_read(), *faults]).splitlines()
    assert printed[-2:] == [f"Valid: every check passed in 3 operations {words}.", "VALID"]


def test_an_invalid_run_gives_its_clearest_counter_example() -> None:
    ops = stale_read()
    obscure = Verdict("logs", Validity.INVALID, 1, [Finding("crash in the log", "m0: panic")])
    verdicts = [obscure, monotonic.check(ops), linearizable.check(ops), revisions.check(ops)]
    assert summary(verdicts).splitlines()[-2:] == [STALE, "INVALID"]
    assert headline.sentence([obscure]) == "Invalid: crash in the log: m0: panic."


def test_a_read_can_be_stale_against_another_read() -> None:
    first, second, read = stale_read()
    second = replace(second, end=900 * MS)
    seen = replace(register("read", None, 205, 3, [744, 3]), member="m1")
    (finding,) = linearizable.check([first, second, seen, read]).findings
    assert finding.wrong is read
    assert headline.explain(finding).endswith("712, 4 ms after a read on m1 had returned 744")


def test_a_write_of_unknown_outcome_is_never_the_wrong_response() -> None:
    early = register("read", None, 10, 2, [712, 2])
    write = replace(register("write", 712, 100, 0), outcome=Outcome.INFO)
    (finding,) = linearizable.check([early, write]).findings
    assert finding.wrong is early


def test_an_unknown_run_says_why() -> None:
    printed = summary([*VALID, Verdict("watch", Validity.UNKNOWN, note="nobody watched")])
    assert printed.endswith("not conclusive (nobody watched).\nUNKNOWN\n")


def test_similar_findings_are_folded_and_cannot_move_the_cursor() -> None:
    findings = [Finding("lost write", f"\x1b[2J{n} is missing") for n in range(5)]
    findings.append(Finding("duplicate element", "7 twice"))
    printed = summary([Verdict("set", Validity.INVALID, 9, findings)]).splitlines()
    assert [line for line in printed if line.startswith("    ")] == [
        r"    lost write: \x1b[2J0 is missing (and 4 similar)",
        "    duplicate element: 7 twice",
    ]


def test_a_frequent_kind_of_finding_hides_no_other() -> None:
    found = Findings()
    found += [*[Finding("noisy", "again")] * 1000, Finding("rare", "once")]
    assert "    rare: once\n" in summary([found.verdict("watch", 1)])


def test_the_summary_says_in_words_which_guarantees_held() -> None:
    printed = summary([*VALID, monotonic.check(stale_read())])
    assert f"checked  {glossary.CHECKS['set']}" in printed
    assert f"NOT TRUE: {glossary.CHECKS['monotonic']}" in printed


def test_a_timeout_is_not_called_a_broken_connection() -> None:
    timeout = "DEADLINE_EXCEEDED: Stream removed (Deadline Exceeded)"
    assert glossary.error(timeout) == "No answer came in time"


def test_crashes_are_grouped_by_their_cause() -> None:
    texts = ["m0: no entry 17", "m1: no entry 250", "m1: bad checksum"]
    logs = Verdict("logs", Validity.INVALID, 3, [Finding("crash in the log", t) for t in texts])
    assert [len(group.findings) for group in headline.fold([logs])] == [2, 1]
