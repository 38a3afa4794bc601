"""The report on a program orders what happened, stays small, and keeps output as text."""

import re
from dataclasses import replace
from html import unescape

import pytest

from kvstore.cluster.recording.calls import Call, Hit
from kvstore.cluster.recording.records import Fault, Validity
from kvstore.cluster.recording.run import Exit, Line, Process, Recording
from kvstore.testing.report import program, program_log
from kvstore.testing.report.program_run import ProgramRun, Shrunk
from tests.jepsen.reports import HOSTILE, MARKUP, MS, S, program_run, section

BARE = ProgramRun(
    validity=Validity.UNKNOWN,
    sentence="It never connected.",
    program="x",
    repeat="y",
    recording=Recording(),
)


def recorded(run: ProgramRun = BARE, **changes) -> ProgramRun:
    return replace(run, recording=replace(run.recording, **changes))


def rows(markup: str) -> list[tuple[str, str]]:
    """Return the style and the words of each row, without those inside folds."""
    closed = re.sub(r"</summary>.*?</details>", "</div>", markup)
    found = re.findall(r'class="row ([^"]*)">(?:<span>.*?</span>){2}(.*?)</div>', closed)
    return [(style, unescape(re.sub(r"<[^>]*>", "", words))) for style, words in found]


def test_the_log_interleaves_faults_calls_and_output_and_folds_ordinary_calls() -> None:
    calls = [Call(n * MS, (n + 1) * MS, "Put", b"k", "m0") for n in range(50)]
    lost = (Hit(2 * S, "lose-answer"),)
    calls += [
        Call(2 * S, 2 * S + MS, "Txn", b"n", "m1", "UNAVAILABLE", "timed out", lost),
        Call(4 * S, 4 * S + MS, "Range", b"n", "m1", "CANCELLED"),
        Call(S // 2, 6 * S, "Watch", b"w", "m2", "CANCELLED"),
    ]
    copy = Process(
        "copy 1", calls, [Line(5 * S, b"\x1b[31mretry\x1b[0m\r\n")], [Exit(7 * S, "ended")]
    )
    run = recorded(processes=[copy], faults=[Fault("lose-answer", [], S, 3 * S, effect=1)])
    assert "no more faults" not in program.render(run)  # it failed before any healing
    assert rows(section(program.render(recorded(run, healing=3 * S)), "log")) == [
        ("fold", "50 calls (Put)"),
        ("ok", "Watch w on m2 opens"),
        ("fault begins", "lose-answer"),
        ("fault", "Txn n on m1 → UNAVAILABLE: timed out, hit by lose-answer (1 ms)"),
        ("fault ends", "lose-answer is over"),
        ("healing", "healing: no more faults"),
        ("failed", "Range n on m1 → CANCELLED (1 ms)"),
        ("plain", "retry"),
        ("ok", "Watch w on m2 → CANCELLED (5.5 s)"),
        ("exit", "ended"),
    ]


@pytest.mark.long
def test_a_huge_run_makes_a_small_page_that_ends_its_excerpt_with_the_failure() -> None:
    run = program_run(valid=False, copies=program.MAX_LANES + 6, calls=200_000, lines=100_000)
    page = program.render(recorded(run, processes=run.recording.processes[::-1]))
    assert len(page.encode()) < 1_500_000
    assert len(rows(section(page, "log"))) < 1000
    excerpt = rows(section(page, "before-the-first-failure"))
    assert len(excerpt) < 40
    assert ("plain", "last words of copy 1") in excerpt
    assert excerpt[-1] == ("wrong", "exited with code 1")
    assert "<b>copy 1</b>" in page
    assert "6 processes not drawn" in page


def test_rows_are_bounded_however_many_faults_came() -> None:
    faults = [Fault("kill", [], n * S, n * S + MS, effect=1) for n in range(2000)]
    output = [Line(n * S // 10, "word " * 1000) for n in range(20_000)]
    run = recorded(processes=[Process("copy 1", output=output)], faults=faults)
    log = program_log.Log(run.recording).whole()
    assert len(rows(log)) <= 4 * program_log.MAX_ROWS + 1
    assert log.count("<code>") <= program_log.MAX_ROWS + program_log.MAX_FOLDED_ROWS
    assert max(len(words) for _, words in rows(log)) < program_log.MAX_LINE + 40


def test_a_small_run_loses_no_entry_in_its_folds() -> None:
    run = program_run(valid=True)
    log = program_log.Log(run.recording).whole()
    assert log.count(" → ") == sum(len(process.calls) for process in run.recording.processes)
    assert log.count("<code>") == sum(len(process.output) for process in run.recording.processes)


def test_output_keys_and_commands_stay_text() -> None:
    page = program.render(program_run(valid=False, foreign=HOSTILE))
    assert not re.search("<img|<script|[\x00\x1b\u202e\udcff]", page)
    assert MARKUP in unescape(section(page, "log"))
    assert r"jobs/\xff" in page


def test_a_fault_that_hit_nothing_is_shown_and_not_counted() -> None:
    page = program.render(program_run(valid=True))
    assert "9 faults of 5 kinds; 1 more had nothing to hit." in page
    assert page.count('class="bar missed"') == 1
    assert ("missed", "compact-watch m1 (hit nothing: text)") in rows(page)


def test_a_run_without_faults_or_calls_says_so() -> None:
    page = program.render(recorded(processes=[Process("copy 1")]))
    assert '<p class="verdict unknown">It never connected.</p>' in page
    assert "No fault took effect. No calls were recorded." in page
    assert "first failure" not in page


def test_the_shrunk_schedule_says_how_often_it_failed() -> None:
    page = program.render(replace(BARE, shrunk=Shrunk(["kill m1"], 2, 3, "again")))
    assert "With only 1 fault, the program failed in 2 of 3 runs.</p><ol><li>kill m1" in page
    page = program.render(replace(BARE, shrunk=Shrunk([], 1, 1, "again")))
    assert "Without any fault, the program failed in 1 of 1 run." in page


def test_a_log_that_is_all_about_the_failure_is_not_repeated() -> None:
    copy = Process("copy 1", [], [Line(1, "syntax error")], [Exit(2, "exited", failed=True)])
    assert program.render(recorded(processes=[copy])).count("syntax error") == 1
