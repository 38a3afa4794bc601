"""Recognises and counts the server's refusal messages, to show that a run has triggered them."""

from typing import Final

from jepsen.simulator.operator_errors.truth import GroundTruth

REFUSALS: Final = {
    "another history": "its data is of",
    "other restored data": "restore each from the same snapshot",
    "another branch": "are on different branches",
    "another directory": "its id belongs to another data directory",
    "another process": "another process with its id",
    "claim not committed": "has yet to give its id",
    "already bootstrapped": "has already been bootstrapped",
    "superseded": "from another copy or a later state",
    "empty without --join-replace": "add --join-replace",
    "member is running": "and is running",
    "contradicting --initial-cluster": "--initial-cluster describes another",
    "quota at a join": "this member's quota",
    "data of another cluster": "is of another cluster",
    "forced beside a quorum": "have a quorum with this one",
    "learner not reached": "does not reach the learner",
    "learner without room": "does not fit the learner's quota",
}


def count(truth: GroundTruth, text: str) -> None:
    for name, words in REFUSALS.items():
        if words in text:
            truth.count(f"refused: {name}")
