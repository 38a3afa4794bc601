"""The printed summary puts causes first, and places each finding in its run."""

from jepsen.history import Op, Outcome
from jepsen.report.terminal import summary
from jepsen.verdict import Finding, Verdict
from kvstore.cluster.recording.records import NS_PER_S as S
from kvstore.cluster.recording.records import Fault, Validity

FAULTS = [Fault(name, ["m1"], at * S, (at + 1) * S) for name, at in [("pause", 1), ("kill", 20)]]
DIFFER = Finding("members differ", "after kill", time=22 * S, since=19 * S, until=30 * S)


def lost_at(*seconds):
    ops = [Op(0, "set", "read", "", None, at * S, at * S, Outcome.OK) for at in seconds]
    return Verdict("durability", Validity.INVALID, 1, [Finding("lost", "x", [op]) for op in ops])


def printed(verdict):
    verdicts = [verdict, Verdict("hashes", Validity.INVALID, 1, [DIFFER])]
    return summary(verdicts, FAULTS, narrow=lambda finding: finding.kind)


def test_a_difference_between_members_leads_and_its_consequences_are_only_counted():
    text = printed(lost_at(21))
    assert "Invalid: members differ: after kill." in text
    assert "Not shown: 1 finding of durability, which may follow from the difference" in text
    assert "at 21.0 s" not in text
    assert "between 19.0 s and 22.0 s, after kill m1 (20.0 s)" in text
    assert "narrow: members differ" in text
    assert "narrow: lost" not in text


def test_a_finding_from_before_or_after_the_difference_stands_by_itself():
    for at, fault in [(3, "pause m1 (1.0 s)"), (40, "kill m1 (20.0 s)")]:
        assert f"at {at}.0 s, after {fault}\n        narrow: lost\n" in printed(lost_at(21, at))


def test_a_brief_summary_of_a_valid_run_has_only_the_verdict():
    verdicts = [Verdict("set", Validity.VALID, 1)]
    assert summary(verdicts, brief=True) == "\nValid: every check passed.\nVALID\n"
    assert "\nset            valid " in summary(verdicts)


def test_a_second_difference_with_another_cause_is_shown_too():
    later = Finding("members differ", "after transactions", time=50 * S, since=49 * S)
    text = summary([Verdict("hashes", Validity.INVALID, 1, [DIFFER, later])], FAULTS)
    assert "    members differ: after transactions\n" in text
    assert "Invalid: members differ: after kill." in text
