"""Members must keep the terms and votes that are on their disks, and only those."""

from random import Random

import pytest

from jepsen.checkers import terms
from kvstore.cluster.recording.records import Fault, Sample


def report(term, vote, applied, *, applied_term=None, lead="0", member="a"):
    raft = {"id": member, "term": term, "vote": vote, "lead": lead}
    return {"term": applied_term or term, "applied": applied, "raft": raft}


def kinds(reports, *faults):
    samples = [Sample(10 * time, {"m0": each}) for time, each in enumerate(reports)]
    return [finding.kind for finding in terms.check([*samples, *faults]).findings]


STORED = [report(3, "b", 7, lead="b"), report(3, "b", 8, lead="b")]


@pytest.mark.parametrize(
    ("later", "expected"),
    [
        (report(2, "b", 8), ["term went back"]),
        (report(3, "0", 8), ["vote forgotten"]),
        (report(3, "c", 8), ["vote forgotten"]),
        (report(3, "0", 8, lead="c", member="d"), ["two leaders"]),
        (report(4, "0", 8), []),
        (report(1, "0", 0, member="a replacement"), []),
        ({"error": "down"}, []),
    ],
)
def test_a_later_report_must_agree_with_what_was_stored(later, expected):
    assert kinds([*STORED, later]) == expected


def test_a_member_whose_log_was_damaged_may_lose_its_term():
    assert not kinds([*STORED, *STORED, report(2, "0", 5)], Fault("damaged-log", ["m0"], 35, 38))


def test_a_member_that_loses_only_what_it_had_not_stored_is_never_blamed():
    for seed in range(200):
        random, reports = Random(seed), []
        state = stored = (1, "0")
        applied = applied_term = 1
        for _ in range(60):
            match random.choice(["term", "vote", "apply", "crash", "report", "report"]):
                case "term":
                    state = state[0] + 1, "0"
                case "vote" if state[1] == "0":
                    state = state[0], random.choice("abc")
                case "apply":
                    stored, applied, applied_term = state, applied + 1, state[0]
                case "crash":
                    state = stored
                    reports.append(report(*state, applied, applied_term=applied_term))
                case "report":
                    reports.append(report(*state, applied, applied_term=applied_term))
        assert not kinds(reports), seed
