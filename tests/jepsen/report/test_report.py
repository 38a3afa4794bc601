"""The report says the verdict first, loads nothing, and escapes what clients wrote."""

import re
from html.parser import HTMLParser
from random import Random

import pytest

from jepsen.history import Op, Outcome, Record
from jepsen.report import counter_example, glossary, html
from jepsen.report.series import intervals
from jepsen.rounds.judging import judge
from jepsen.rounds.recorder import Recorder
from jepsen.verdict import Finding, Verdict
from jepsen.workloads import WORKLOADS
from kvstore.cluster.recording.records import Fault, Sample, Validity, reigns
from kvstore.nemesis.catalogue import SERVER_MIX
from tests.jepsen.reports import register, server_page, stale_read
from tests.jepsen.served import serve_registers

OPTIONAL = {"p", "li", "td", "th", "tr", "html", "meta", "br", "hr", "ul", "title", "span"}


class Tags(HTMLParser):
    """Checks that what must be closed is closed, in order."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.attributes: list[tuple[str, str | None]] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.attributes += attrs
        if tag not in OPTIONAL:
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        if tag not in OPTIONAL:
            assert self.open.pop() == tag


def made(validity: Validity, findings: list[Finding] | None = None) -> str:
    ops = serve_registers(Random(1), 300)
    for op in ops:
        op.start *= 10_000_000
        op.end *= 10_000_000
    records: list[Record] = [*ops]
    records.append(Fault("kill", ["m1"], 1_000_000_000, 3_000_000_000, "<b>", 1))
    for second in range(10):
        leader = "a" if second < 5 else "b"
        members = {n: {"leader": leader, "id": n, "term": 2 + (second >= 5)} for n in "ab"}
        records.append(Sample(second * 1_000_000_000, members))
    return html.render(
        records,
        [Verdict("revisions", validity, 300, findings or [], "a <note>")],
        title="A run",
        command="kvstore chaos --seed 7",
        facts={"seed": "7", "version": "1 & 2"},
        left_out={"wall-clock": "no libfaketime"},
    )


@pytest.mark.parametrize("validity", Validity)
def test_the_verdict_comes_first_and_the_rest_is_there(validity: Validity) -> None:
    page = made(validity)
    tags = Tags()
    tags.feed(page)
    assert tags.open == []
    body = page[page.index("</style>") :]
    assert (
        body.index(f'class="verdict {validity}"')
        < body.index("<h2")
        < body.index("<svg")
        < body.index("<table")
    )
    for text in ("kvstore chaos --seed 7", "wall-clock: no libfaketime", "1 &amp; 2", "leads term"):
        assert text in page


def test_each_workload_has_its_result_with_its_own_verdict() -> None:
    """A register is as valid as the worse of its two checkers says."""
    ops = [Op(0, w, "read", "k", None, 5, 9, Outcome.OK) for w in ("register", "set")]
    verdicts = [
        Verdict("linearizable", Validity.UNKNOWN),
        Verdict("revisions", Validity.VALID),
        Verdict("set", Validity.VALID),
    ]
    page = html.render(ops, verdicts, title="A run", command="-", facts={})
    table = page[page.index('<h2 id="workloads"') :]
    found = re.findall(r'>(\w+)</td><td[^>]*><span class="badge (\w+)"', table)
    assert found == [("register", "unknown"), ("set", "valid")]


def test_nothing_is_loaded_from_anywhere() -> None:
    tags = Tags()
    tags.feed(made(Validity.VALID))
    links = [value for name, value in tags.attributes if name in ("src", "href", "srcset")]
    assert set(links) == {f"#{value}" for name, value in tags.attributes if name == "id"}
    assert not re.search(r"url\(|@import|<script", made(Validity.VALID))


def test_a_counter_example_is_drawn_with_its_operations() -> None:
    bad = Op(3, "register", "read", "k<1>", None, 5, 9, Outcome.OK, ["<x>", 2], 7)
    page = made(Validity.INVALID, [Finding("stale read", "it shows <old>", [bad])])
    assert "stale read" in page
    assert 'aria-label="counter-example"' in page
    assert "k&lt;1&gt;" in page
    assert "<old>" not in page
    assert "<x>" not in page


def test_a_watch_of_a_large_range_is_drawn_although_it_has_another_format() -> None:
    bad = Op(3, "ranges", "watch", "ranges/", 7, 5, 9, Outcome.OK, [[[0, 2, 8]]])
    assert "watch ranges/ 7" in made(Validity.INVALID, [Finding("lost event", "text", [bad])])


def test_intervals_count_each_operation_once() -> None:
    ops = serve_registers(Random(2), 200)
    cut = intervals(ops, max(op.end for op in ops) / 1e9, 7)
    assert sum(i.ok + i.fail + i.info for i in cut) == len(ops)
    assert sum(len(i.latencies) for i in cut) == sum(op.outcome is Outcome.OK for op in ops)


def test_a_reign_lasts_while_the_same_member_leads_the_same_term() -> None:
    def sample(second: int, leader: str, term: int) -> Sample:
        fields = {"leader": leader, "id": leader, "term": term}
        return Sample(second * 1_000_000_000, {leader: fields, "x": {"error": "gone"}})

    found = reigns([sample(0, "a", 2), sample(1, "a", 2), sample(2, "b", 3), sample(3, "b", 4)])
    assert [(r.member, r.term, r.start, r.end) for r in found] == [
        ("a", 2, 0.0, 1.0),
        ("b", 3, 2.0, 2.0),
        ("b", 4, 3.0, 3.0),
    ]


def test_errors_that_differ_by_a_port_count_together_and_are_whole() -> None:
    ops = serve_registers(Random(1), 30)
    end = "Failed to connect to remote host: connect: Connection refused (111)"
    for number, op in enumerate(ops[:10]):
        address = f"ipv4:127.0.0.1:{12000 + number}"
        op.error = f"UNAVAILABLE: failed to connect to all addresses; last error: {address}: {end}"
    verdicts = [Verdict("revisions", Validity.VALID, 30)]
    page = html.render(ops, verdicts, title="A run", command="x", facts={})
    assert (
        ">10</td><td class='prose'>The client could not connect to the member"
        f"<small>UNAVAILABLE: ipv4:127.0.0.1:*: {end}</small>"
    ) in page


def test_rare_kinds_of_errors_share_one_row() -> None:
    ops = serve_registers(Random(1), 30)
    for number, op in enumerate(ops[: html.MAX_ERRORS + 2]):
        op.error = f"odd error {number}"
    page = html.render(ops, [], title="A run", command="x", facts={})
    assert page.count("odd error") == html.MAX_ERRORS
    assert "2 other kinds" in page


def test_every_check_is_explained() -> None:
    workloads = [kind(Recorder(), Random(0)) for kind in WORKLOADS.values()]
    assert {verdict.checker for verdict in judge([], workloads)} <= set(glossary.CHECKS)


def test_the_page_names_faults_and_healing_and_says_unknown() -> None:
    page = server_page(valid=True)
    for name in (*SERVER_MIX, "healing"):
        assert f'<div class="name">{name}</div>' in page
    assert "unknown outcome" in page
    assert not re.search(r"\binfo\b", page)


def test_a_long_counter_example_keeps_its_wrong_response() -> None:
    ops = [register("write", 1000 + n, n, n) for n in range(counter_example.MAX_OPS + 3)]
    ops.append(register("read", None, 0, 1, [712, 1]))
    drawn = counter_example.draw(Finding("stale read", "text", ops))
    assert "4 earlier operations omitted" in drawn
    assert drawn.count("wrong answer") == 1
    assert '<b>712</b> <span class="badge invalid">wrong answer' in drawn


def test_the_page_has_narrower_commands_and_marks_the_findings_that_may_only_follow() -> None:
    def at(kind: str, time: int) -> Finding:
        return Finding(kind, f"at {time}", [Op(0, "set", "read", "", None, time, time, Outcome.OK)])

    differ = Finding("members differ", "after kill", time=22, since=19, until=30)
    findings = [at("lost write", 21), at("lost write", 40), at("stale read", 23)]
    verdicts = [
        Verdict("hashes", Validity.INVALID, 1, [differ]),
        Verdict("set", Validity.INVALID, 1, findings),
    ]
    page = html.render(
        [], verdicts, title="", command="", facts={}, narrow=lambda finding: f"find {finding.text}"
    )
    assert re.findall('"command">find (.*?)<', page) == ["after kill", "after kill", "at 40"]
    assert re.findall(r"(<li>|</b>: )([\w ]+: at \d+) <span[^>]*>may follow", page) == [
        ("<li>", "lost write: at 21"),
        ("</b>: ", "stale read: at 23"),
    ]


def test_a_cycle_blames_no_single_operation() -> None:
    assert "wrong" not in counter_example.draw(Finding("G2", "text", stale_read(), cycle=True))


def test_a_watch_is_summed_up_by_its_events() -> None:
    responses = [[9, [[n, "PUT", "w/1", "v", n, 2, None] for n in (7, 9)]], [12, []]]
    watch = Op(1, "watch", "watch", "w/", [5], 0, 9, Outcome.INFO, responses)
    drawn = counter_example.draw(Finding("lost event", "text", [watch]))
    assert "watch w/ from revision 5 → <b>2 events of revisions 7 to 9</b>" in drawn
