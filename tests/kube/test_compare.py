"""``kvstore chaos --kubernetes --compare`` gives a controller work during the faults of --steps."""

import json
import re
import sys
from pathlib import Path

import pytest

from tests.harness.chaos import ENVIRONMENT, chaos
from tests.kube.control_plane import missing, without_controllers

if WHY_NOT := missing():
    pytest.skip(WHY_NOT, allow_module_level=True)

pytestmark = pytest.mark.long
ROOT = Path(__file__).parents[2]
WIDGETS = ROOT / "tests" / "detection" / "operators" / "widgets.yaml"
SAMPLE = "{apiVersion: example.test/v1, kind: Widget, metadata: {name: w}, spec: {mapName: w-map}}"
ONLY_ONE = """\
        x-kubernetes-validations: [{rule: "self.metadata.name == 'w'", message: only w is allowed}]
"""


def run(tmp_path, twin, definition=WIDGETS):
    (sample := tmp_path / "sample.yaml").write_text(SAMPLE)
    variables = ENVIRONMENT | without_controllers(tmp_path / "assets") | {"PYTHONPATH": str(ROOT)}
    options = ["--kubernetes", "--compare", "--size=1", "--seed=1", "--seconds=20", "--patience=5"]
    options += ["--steps=lose-answer@1,fail@2,fail@3,fail@4,fail@5", "--pause-seconds=0.1"]
    options += ["--timeout=120", f"--apply={definition}", f"--apply={sample}"]
    program = (sys.executable, "-m", "tests.kube.widget_controller", twin)
    return chaos(tmp_path / "out", *options, "--", *program, env=variables)


def failed_verbs(recording):
    """Return the verbs of the requests on children that `fail` has hit, which is up to chance."""
    return {
        record["method"]
        for record in map(json.loads, recording.read_text().splitlines())
        if record["is"] == "Call" and re.search("/(configmaps|secrets)/w-", record.get("key", ""))
        if any(fault == "fail" for _, fault in record.get("hits", ()))
    }


def test_a_missing_and_a_leaked_child_are_named_with_a_guessed_fault_and_no_password(tmp_path):
    code, output = run(tmp_path, "careless")
    assert code == 1, output
    failed = failed_verbs(tmp_path / "out" / "recording.jsonl")
    assert failed, output
    for finding, verb in (("missing", "create"), ("left-over", "delete")):
        found = rf"error {finding}: The \w+ default/(w-\d+)(?:-map)? is [\w ]+\. The Widget \1 "
        cause = r"was \w+ during the fault .* That cause is a guess\."
        assert bool(re.search(found + cause, output)) == (verb in failed), output
    files = ((tmp_path / "out" / name).read_text() for name in ("report.html", "recording.jsonl"))
    assert not any(word in text for text in (output, *files) for word in ("hunter-", "aHVudGVy"))


def test_the_correct_controller_passes_with_its_random_passwords(tmp_path):
    code, output = run(tmp_path, "correct")
    assert code == 0, output
    assert "Not compared, since it is random: Secret .data.password." in output


def test_a_sample_that_cannot_be_copied_makes_the_run_unknown(tmp_path):
    schema = "openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}\n"
    block = "        type: object\n        x-kubernetes-preserve-unknown-fields: true\n" + ONLY_ONE
    block = "".join(f"  {line}" for line in block.splitlines(keepends=True))
    definition = tmp_path / "definition.yaml"
    definition.write_text(WIDGETS.read_text().replace(schema, f"openAPIV3Schema:\n{block}"))
    code, output = run(tmp_path, "correct", definition)
    assert code == 3, output
    assert re.search(r"Unknown: .* pass your own with --load.* only w is allowed", output), output
