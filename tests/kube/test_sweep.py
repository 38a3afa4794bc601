"""``kvstore chaos --kubernetes --compare`` hits each write, and blames only the careless ones."""

import re

import pytest

from tests.kube.control_plane import missing
from tests.kube.sweeps import cells, run

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

pytestmark = pytest.mark.long


def test_a_correct_controller_passes_every_cell_of_several_samples_and_its_check(tmp_path):
    check = "--check=kubectl get widgets -o name >widgets.txt"
    options = ("--apply=v.yaml", "--update=big.yaml", "--restartable", "--strict", check)
    code, output = run(tmp_path, "stamps", *options)
    assert code == 0, output
    assert not cells(output, "not reached"), output
    passed = cells(output, "passed")
    for fault in ("fail-write", "lose-answer", "kill-copy"):
        assert ("created", "patch widgets default/v-NNN #2", fault) in passed, output
        assert ("updated", "patch configmaps default/w-NNN-a", fault) in passed, output
        assert ("deleted", "patch configmaps default/shared", fault) in passed, output
    assert len((tmp_path / "widgets.txt").read_text().split()) > len(passed) / 2


def test_each_bug_fails_only_its_own_cell_and_is_shown_before_the_verdict(tmp_path):
    bugs = "skips-second skips-update keeps-entry cleans-up-late trusts-cache"
    faults = "--faults=fail-write,lose-answer,silence-watch"
    code, output = run(tmp_path, bugs, "--update=big.yaml", faults)
    assert code == 1, output
    assert cells(output, "FAILED") == {
        ("created", "create configmaps default/w-NNN-b", "fail-write"),
        ("updated", "patch configmaps default/w-NNN-a", "fail-write"),
        ("deleted", "patch configmaps default/shared", "fail-write"),
        ("created", "create configmaps default/w-NNN-a", "lose-answer"),
        ("created", "create secrets default/w-NNN-*", "silence-watch"),
    }, output
    finding = (
        r"The ConfigMap default/(w-\d+)-b is missing\. When the Widget \1 was created, fail-write"
        r' answered "create configmaps default/\1-b" with 500 \(at [\d.]+ s\)\.\n'
    )
    assert re.search(f"differs so far: {finding}", output), output
    assert re.search(f"error missing: {finding}", output), output
    report = (tmp_path / "out" / "report.html").read_text()
    assert report.count(">FAILED<") == 5
    assert "small" not in output + report.partition("</style>")[2].replace("small>", "")


def test_damage_that_shows_only_when_a_name_is_used_again_is_found(tmp_path):
    code, output = run(tmp_path, "remembers-names reuses-slowly", "--faults=lose-answer")
    assert code == 1, output
    assert cells(output, "FAILED") == {("deleted", "patch widgets default/w-NNN", "lose-answer")}
    assert "It was then created again." in output


def test_a_write_that_comes_after_a_pause_is_hit_too(tmp_path):
    code, output = run(tmp_path, "pauses skips-late", "--faults=fail-write")
    assert code == 1, output
    late = ("created", "create configmaps default/w-NNN-late", "fail-write")
    assert cells(output, "FAILED") == {late}, output


def test_a_shared_count_must_be_back_once_all_instances_are_deleted(tmp_path):
    code, output = run(tmp_path, "counts sets-up-late", "--faults=fail-write", "--show-values")
    assert code == 1, output
    assert re.search(
        r'\.data\.total of the ConfigMap default/shared is "\d+" instead of "1"', output
    )
    assert "Any fault may be the cause" in output
    assert "compared only once all instances are deleted" in output


def test_a_controller_is_not_blamed_for_exiting_at_the_errors_that_stand_for_a_crash(tmp_path):
    code, output = run(tmp_path, "exits-at-errors", "--faults=kill-copy")
    assert code == 0, output


def test_a_controller_is_not_blamed_if_the_other_instances_have_starved_one(tmp_path):
    code, output = run(tmp_path, "starves", "--faults=fail-write,lose-answer")
    assert (code, "differs so far" in output) == (0, True), output
