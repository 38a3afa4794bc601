"""The report shows a cause: the findings, who held each lock, and writes without an answer."""

import re
from dataclasses import replace
from html import unescape

import pytest

from kvstore.api.operations import Action, Operation
from kvstore.cluster.recording.calls import Call
from kvstore.cluster.recording.key_history import KeyHistory
from kvstore.cluster.recording.records import Validity
from kvstore.cluster.recording.run import Change, Line, Process, Recording, Role
from kvstore.testing.checks.finding import Finding, Found, Level
from kvstore.testing.report import cause_lanes, program, tenures
from kvstore.testing.report.program_run import ProgramRun
from tests.jepsen.reports import HOSTILE, MS, S, section


def found(level=Level.ERROR, check="write-without-lock", **fields) -> Found:
    fields = {"who": "a", "time": 5 * S, "certain_at": 0, "text": "It wrote."} | fields
    return Found(check, "Fence it.", Finding(level=level, **fields), 1)


def render(recording: Recording, *findings: Found) -> str:
    run = ProgramRun(
        recording=recording,
        validity=Validity.VALID,
        sentence="Valid.",
        program="x",
        repeat="y",
        found=findings,
    )
    return program.render(run)


def taking_turns(turns: int, locks: int = 1, names=("a", "b"), name: bytes = b"job") -> Recording:
    """Two processes hold each lock in turns, for equal parts of 10 s."""
    calls, changes = {who: [] for who in names}, []
    for turn in range(turns):
        for start, value in ((turn, '""'), (turn + 1, None)):
            for lock in range(locks):
                time, revision = start * 10 * S // turns, len(changes) + 2
                key = b"%s%d/%x" % (name, lock, turn + 1)
                changes.append(Change(time, revision, key, value, (turn + 1) * bool(value)))
                calls[names[turn % 2]].append(Call(time, time, "Txn", revision=revision))
    processes = [Process(who, own) for who, own in calls.items()]
    return Recording(processes=processes, changes=changes, end=10 * S)


def late_writes(keys: list[bytes], who: str = "a") -> Recording:
    """Each write is applied 4 s after its caller gave up."""
    calls, changes = [], []
    for number, key in enumerate(keys):
        put, end = Operation(Action.PUT, key, value='"1"'), S + number * MS
        calls.append(Call(end - S, end, "Put", code="CANCELLED", given_up=True, request=put))
        changes.append(Change(end + 4 * S, number + 2, key, '"1"'))
    return Recording(processes=[Process(who, calls)], changes=changes, end=10 * S)


@pytest.mark.parametrize(
    ("levels", "caveat"),
    [
        ([Level.WARNING], "The checks found 1 warning (c0)."),
        ([Level.WARNING, Level.WARNING], "The checks found 2 warnings (c0, c1)."),
    ],
)
def test_a_valid_run_with_findings_does_not_look_like_a_clean_pass(levels, caveat):
    page = render(Recording(), *(found(level, f"c{n}") for n, level in enumerate(levels)))
    assert f'<p class="verdict caveat">Valid.\n{caveat}</p>' in page
    assert "<title>Valid, with findings: " in page
    assert '<p class="verdict valid">Valid.</p>' in render(Recording())


def test_the_timeline_marks_a_finding_at_its_time_and_leads_to_its_section():
    page = render(taking_turns(2), found())
    mark = '<a class="mark wrong" style="left:50.00%" href="#write-without-lock"'
    assert mark in section(page, "timeline")
    assert 'id="write-without-lock"' in section(page, "findings")


def test_the_timeline_shows_who_held_a_contended_lock_when():
    timeline = section(render(taking_turns(2)), "timeline")
    assert 'Who held "job0"' in unescape(timeline)
    assert re.findall(r'title="(. held it.*?)"', timeline) == [
        "a held it from 0.000 to 5.000 s",
        "b held it from 5.000 to 10.000 s",
    ]
    assert "Who held" not in render(taking_turns(1))


def test_the_lanes_of_locks_are_bounded_and_begin_with_the_lock_of_a_finding():
    page = render(taking_turns(1500, locks=6), found(keys=[b"job5/1"]))
    timeline = unescape(section(page, "timeline"))
    locks = re.findall('Who held "(.*?)"', timeline)
    assert (locks[0], len(locks)) == ("job5", cause_lanes.MAX_LOCKS)
    assert "2 more locks not drawn" in timeline
    assert timeline.count(" held it ") <= len(locks) * 2 * 2 / cause_lanes.FINEST


def test_a_lease_of_kubernetes_is_held_until_it_expires_or_is_released():
    def write(second: int, holder: str) -> Call:
        time = second * S
        return Call(time, time, "update", b"/leases/x", revision=second, holder=holder, ttl=5)

    first = Process("a", [write(1, "id-a"), write(3, "id-a")])
    second = Process("b", [write(10, "id-b"), write(12, "id-b"), write(13, "")])
    run = Recording(processes=[first, second], end=20 * S)
    assert tenures.of_run(run, KeyHistory([], []), ()) == {
        b"/leases/x": [("a", S, 8 * S), ("b", 10 * S, 13 * S)]
    }


def test_of_many_late_writes_those_on_the_keys_of_a_finding_are_listed_and_the_rest_counted():
    keys = [b"key%d" % number for number in range(program.MAX_WRITES + 100)]
    page = render(late_writes(keys), found(keys=keys[-1:]))
    listed = unescape(section(page, "writes-without-an-answer"))
    assert listed.count("applied 4.0 s after its caller gave up") == program.MAX_WRITES
    assert f'writes "{keys[-1].decode()}"' in listed
    assert "100 more writes were applied without an answer, 100 of them after" in listed
    assert page.count('class="mark late"') == program.MAX_WRITES
    assert set(re.findall('href="#(.*?)"', page)) <= set(re.findall('id="(.*?)"', page))


def test_the_names_of_locks_keys_and_processes_stay_text():
    name = HOSTILE.encode(errors="surrogateescape")
    locks = taking_turns(2, names=(HOSTILE, "b"), name=name)
    for recording in (locks, late_writes([name], HOSTILE)):
        page = render(recording, found(text=HOSTILE, who=HOSTILE))
        assert not re.search("<img|<script|[\x00\x1b\u202e\udcff]", page)


def test_the_calls_and_output_of_a_load_are_shown_like_those_of_a_check():
    process = Process("other", [Call(0, MS, "Put", b"k")], [Line(S, "busy")], role=Role.CHECK)
    check, load = (Recording(processes=[replace(process, role=r)]) for r in (Role.CHECK, Role.LOAD))
    assert render(load) == render(check)
    assert "<b>other</b> calls" in render(load)


def test_several_findings_of_one_check_have_their_own_links():
    page = render(taking_turns(2), *(found(check=c) for c in ("missing", "different", "missing")))
    anchors = re.findall(r'class="finding" id="(.*?)"', page)
    assert anchors == ["missing", "different", "missing-2"]
    assert all(f'<a href="#{anchor}">' in page for anchor in anchors)
