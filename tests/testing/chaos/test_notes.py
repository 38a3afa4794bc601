"""The notes on an operator come after any verdict, also in a run that is not strict."""

from types import SimpleNamespace

import pytest

from kvstore.testing.chaos import notes
from kvstore.testing.chaos.copies import MAX_LINES, Copy
from kvstore.testing.chaos.outcome import Outcome
from kvstore.testing.checks.verdict import judge
from tests.testing.checks.kube_recordings import S, recording, renewal, write

FORBIDDEN = write(1, method="create", code="403 Forbidden")


def said(*copies, processes=(), allowed=()):
    plan = SimpleNamespace(strict=False, allowed=allowed, faults=(), steps=None, sweeps=False)
    outcome = Outcome({}, recording(*copies), list(processes))
    return "\n".join(notes.of(plan, outcome, judge(outcome.recording), None))


def test_several_writers_without_a_lease_get_a_note_unless_that_is_allowed():
    assert "2 copies wrote objects, and none held a Lease" in said([write(1)], [write(2)], [])
    assert said([write(1)], [write(2)], allowed=["two-leaders"]) == ""


@pytest.mark.parametrize(
    "second", [[], [write(2, "events/note")], [write(2, revision=0)], [renewal(0, "b"), write(2)]]
)
def test_one_writer_or_an_election_needs_no_note(second):
    assert said([write(1)], second) == ""


def test_copies_that_share_an_identity_get_a_note():
    first = [renewal(0, "host"), write(1)]
    assert "under the same identity" in said(first, [renewal(2, "host"), write(3)])
    assert said(first, [renewal(2, "other"), write(3)]) == ""


def test_a_request_that_never_works_gets_a_note_unless_the_verdict_names_it():
    assert 'never worked: "create secrets" failed 1 time with 403' in said([FORBIDDEN, write(2)])
    assert said([FORBIDDEN]) == ""


def test_panics_are_counted_in_the_whole_output(tmp_path):
    copy = Copy("program", ["operator"], {}, tmp_path / "program.log", lambda: 3 * S)
    for message in b"first", b"second":
        copy.write(b"", [b"Observed a panic: " + message, *[b"flood"] * MAX_LINES], stderr=True)
    assert all(line.text == b"flood" for line in copy.output)
    note = f"{copy.log} has 2 recovered panics. The first, at 3.0 s, was: first"
    assert note in said(processes=[copy]).split("\n")
