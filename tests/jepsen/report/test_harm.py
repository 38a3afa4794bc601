"""The headline names the most harmful finding."""

import ast
from itertools import combinations
from pathlib import Path

import pytest

import jepsen
from jepsen.history import Op, Outcome
from jepsen.report import harm, headline
from jepsen.report.terminal import summary
from jepsen.verdict import Finding, Verdict
from kvstore.cluster.recording.records import NS_PER_S, Fault, Validity
from tests.mutants.written.registry import Chaos, mutants

WORST_FIRST = [
    ("episodes", "changed by a fault"),
    ("expiry", "lease ended early"),
    ("revisions", "stale read"),
    ("logs", "crash in the log"),
    ("watchers", "prev_kv missing"),
]
MAKES_A_FINDING = {"Finding", "finding", "_finding", "_report", "Anomaly", "found"}


def invalid(checker: str, kind: str, time: int = 0) -> Verdict:
    return Verdict(checker, Validity.INVALID, 1, [Finding(kind, "text", time=time)])


def kinds_in(path: Path) -> set[str]:
    """Return the kinds that a module gives its findings, as literals or as its constants."""
    nodes = list(ast.walk(ast.parse(path.read_text())))
    constants = {
        ast.unparse(node.target): node.value for node in nodes if isinstance(node, ast.AnnAssign)
    }
    kinds = [
        constants.get(ast.unparse(node.args[0]), node.args[0])
        for node in nodes
        if isinstance(node, ast.Call) and node.args
        if ast.unparse(node.func).rpartition(".")[2] in MAKES_A_FINDING
    ]
    return {str(kind.value) for kind in kinds if isinstance(kind, ast.Constant)}


@pytest.mark.parametrize(("worse", "milder"), list(combinations(WORST_FIRST, 2)))
def test_a_more_harmful_finding_leads_even_if_it_came_later(worse, milder) -> None:
    verdicts = [invalid(*milder, time=1), invalid(*worse, time=2)]
    assert headline.sentence(verdicts) == f"Invalid: {worse[1]}: text."


def test_every_kind_of_finding_is_ranked() -> None:
    root = Path(jepsen.__file__).parents[1]
    folders = ("jepsen/rounds", "jepsen/checkers", "kvstore/nemesis")
    paths = [path for folder in folders for path in (root / folder).rglob("*.py")]
    kinds = {kind for path in paths for kind in kinds_in(path)}
    assert {"two holders", "no recovery", "wrong prev_kv"} <= kinds
    of_chaos = [mutant for mutant in mutants().values() if isinstance(mutant.hunt, Chaos)]
    kinds |= {each.partition(": ")[2] for mutant in of_chaos for each in mutant.caught_by}
    assert kinds - harm.RANKED.keys() == set()


def test_no_crash_hides_a_kind_of_finding_that_is_not_ranked() -> None:
    verdicts = [invalid("logs", "crash in the log"), invalid("new", "something new")]
    assert headline.sentence(verdicts) == "Invalid: something new: text."


def test_an_episode_is_not_blamed_on_the_faults_or_differences_of_the_other_cluster() -> None:
    differ = Finding("members differ", "after kill", time=9 * NS_PER_S, since=0)
    verdicts = [
        Verdict("hashes", Validity.INVALID, 1, [differ]),
        Verdict("episodes", Validity.INVALID, 1, [Finding("no answer", "text", episode=2)]),
    ]
    records = [Fault("kill", ["m1"], 0, NS_PER_S), Op(0, "set", "read", "", None, 0, 1, Outcome.OK)]
    printed = summary(verdicts, records, narrow=lambda finding: finding.kind)
    assert "    no answer: text\n        narrow: no answer\n" in printed
